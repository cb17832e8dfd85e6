//! Removes anything that looks like a secret from text.
//!
//! This is the second line of defence, for logs and messages. The first is that keys, Secrets and
//! the configuration of applications are never gathered.

use regex::Regex;
use serde_json::Value;
use std::borrow::Cow;
use std::sync::LazyLock;

const MARK: &str = "[redacted]";
/// Matches part of a key whose value is secret.
const NAME: &str = "(?:passw(?:or)?d|passphrase|secret|token|(?:api|access|private)[_-]?key)";

static SECRET_NAME: LazyLock<Regex> = LazyLock::new(|| compile(NAME));
/// Each match is replaced by [`MARK`], except for its capture groups.
static SECRETS: LazyLock<Regex> = LazyLock::new(|| {
    let patterns = [
        r"-----BEGIN [A-Z ]*PRIVATE KEY-----(?s:.*?)(?:-----END [A-Z ]*-----|\z)",
        // A log may begin in the middle of a key.
        r"(?:[A-Z0-9+/=]+\n)+-----END [A-Z ]*PRIVATE KEY-----",
        // Base64-encoded JSON, as in service account tokens.
        r"(?-i:eyJ)[A-Z0-9_.=+/-]{16,}",
        r"(bearer |authorization: basic )[A-Z0-9_.~+/=-]+",
        r"(://[^/:@ \n]*:)[^/@ \n]+(?<after>@)",
        &format!(
            r#"({NAME}[A-Z_]*\\?"? ?[=:] ?|--[A-Z-]*{NAME} )(?:\\?"[^"\n]*"|'[^'\n]*'|[^ \n]+)"#
        ),
    ];
    compile(&patterns.join("|"))
});

fn compile(pattern: &str) -> Regex {
    Regex::new(&format!("(?i){pattern}")).expect("the patterns are constants, and tested")
}

/// Redacts private keys, tokens, and the values of keys such as "password".
pub fn text(text: &str) -> Cow<'_, str> {
    SECRETS.replace_all(text, format!("${{1}}${{2}}${{4}}{MARK}${{after}}"))
}

/// Applies [`text`] to every string in `value`, and keeps the structure.
pub fn json(value: &mut Value) {
    match value {
        Value::String(string) => *string = text(string).into_owned(),
        Value::Array(items) => {
            for item in items {
                json(item);
            }
        }
        Value::Object(fields) => {
            for (name, value) in fields {
                if value.is_string() && SECRET_NAME.is_match(name) {
                    *value = MARK.into();
                } else {
                    json(value);
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted_and_context_is_kept() {
        for (given, expected) in [
            ("a -----BEGIN EC PRIVATE KEY-----\nAAAA\n-----END EC PRIVATE KEY----- b", "a # b"),
            ("a -----BEGIN PRIVATE KEY-----\nAAAA", "a #"),
            ("AAAA\nBB==\n-----END PRIVATE KEY-----\nb", "#\nb"),
            ("with eyJplanted.planted.planted here", "with # here"),
            ("Authorization: Bearer planted", "Authorization: Bearer #"),
            ("postgres://shop:planted@db/x", "postgres://shop:#@db/x"),
            ("PGPASSWORD=planted node=1", "PGPASSWORD=# node=1"),
            (r#"{"api_key": "two words", "a": 1}"#, r#"{"api_key": #, "a": 1}"#),
            ("join --token planted now", "join --token # now"),
            ("http://10.0.0.1:7420 has no token", "http://10.0.0.1:7420 has no token"),
        ] {
            assert_eq!(text(given), expected.replace('#', MARK));
        }
        let mut value = serde_json::json!([{ "secretKey": "planted", "say": "token=planted" }]);
        json(&mut value);
        assert!(!value.to_string().contains("planted"), "{value}");
    }
}
