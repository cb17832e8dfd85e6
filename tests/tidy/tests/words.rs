//! Vocabulary: retired words stay out of messages, documents, comments and identifiers, and users
//! never see a rule number. docs/reference/glossary.md defines the terms to use.

use proc_macro2::{TokenStream, TokenTree};
use regex::Regex;
use std::path::Path;
use std::sync::LazyLock;
use tidy::{files, report};

/// A pattern over whole lower-case words, and what to write instead.
const RETIRED: &[(&str, &str)] = &[
    (
        r"(\d|two|three|both|its|their|of|sync|fewer) copies|copies (wanted|missing|in sync)",
        "replicas",
    ),
    (r"(sync|stale|surviving|returning|remote|lost|failed) copy|copy in sync", "replica"),
    ("rooms?", "free space, capacity"),
    ("promised", "provisioned"),
    ("anew", "again, recreate"),
    ("mend(s|ed|ing)?", "repair"),
    ("for good", "permanently"),
    ("lost nodes?|nodes? (is |are |was |were )?lost", "down, unreachable"),
    ("majority of (the )?voters", "quorum"),
    ("founders?", "initial voter"),
    ("holders?|keepers?", "attached node, snapshot replica, lease owner, subject, fd store"),
    ("dirty maps?", "dirty bitmap"),
    ("tend(ed|ing)?", "offline rebuild, keepalive"),
    ("vouch(es|ed|ing)?", "barrier"),
    ("unbroken|unfit", "same boot, stale"),
    ("patience", "timeout"),
    ("doors?|lobby|strangers?", "listener, handshake limit, unauthenticated peer"),
    ("agency|objections?", "authorization, denial"),
    ("pardon(s|ed)?|farewell|last words", "grace period, graceful shutdown, crash reason"),
    ("(stood|stands?|standing) still", "hung"),
    ("desk|rhythm|story|stories", "work queue, flush predictor, demo"),
    ("whoever|somebody|anybody|everybody", "the subject's name: the leader, a replica, the caller"),
];

/// Files that others wrote or that tools generate, and this one.
const EXEMPT: &[&str] = &[
    "Cargo.lock",
    "LICENSE",
    "deploy/images/sidecars",
    "proto/proto/csi.proto",
    "tests/fuzz/corpus",
    "tests/tidy/tests/words.rs",
];

/// The retired words in `line`, also inside `snake_case`, `CamelCase` and `kebab-case` names.
fn retired_in(line: &str) -> Vec<String> {
    static ANY: LazyLock<Regex> = LazyLock::new(|| {
        let groups =
            RETIRED.iter().enumerate().map(|(row, (words, _))| format!("(?<r{row}>{words})"));
        Regex::new(&format!(r"(?-u)\b(?:{})\b", Vec::from_iter(groups).join("|"))).unwrap()
    });
    // The kernel's name for the devices that are stacked on another one.
    let line = line.replace(r#"join("holders")"#, "");
    // A field of Kubernetes' Lease.
    let line = line.replace("holderIdentity", "").replace("holder_identity", "");
    let mut words = String::new();
    for (previous, letter) in std::iter::once(' ').chain(line.chars()).zip(line.chars()) {
        if previous.is_lowercase() && letter.is_uppercase() {
            words.push(' ');
        }
        words.push(if "_-".contains(letter) { ' ' } else { letter.to_ascii_lowercase() });
    }
    let advice = |found: regex::Captures| {
        let row = (0..RETIRED.len()).find(|row| found.name(&format!("r{row}")).is_some());
        format!("{:?} (write: {})", &found[0], RETIRED[row.unwrap()].1)
    };
    ANY.captures_iter(&words).map(advice).collect()
}

#[test]
fn retired_words_are_not_used() {
    let mut violations = Vec::new();
    for (path, text) in files(&[""]) {
        if EXEMPT.iter().any(|exempt| path.starts_with(exempt)) {
            continue;
        }
        // Line 0 is the file's name.
        for (number, line) in [path.to_str().unwrap()].into_iter().chain(text.lines()).enumerate() {
            let found = retired_in(line).into_iter();
            violations.extend(found.map(|word| format!("{}:{number}: {word}", path.display())));
        }
    }
    report(&violations);
}

#[test]
fn retired_words_are_found_in_any_spelling() {
    for line in ["no room left", "NoRoom", "KILL_PATIENCE", "holdfast-2-copies", "CopiesMissing"] {
        assert_eq!(retired_in(line).len(), 1, "{line}");
    }
    for line in
        ["a resync copies the extent", "headroom", "frontend", "a lost write", "placeholder"]
    {
        assert_eq!(retired_in(line), [""; 0], "{line}");
    }
}

/// The text that `tokens` can show to a user: string literals, and the doc comments of types from
/// which clap derives help.
fn shown_text(tokens: TokenStream, mut in_help: bool, shown: &mut Vec<String>) {
    static CLAP: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"^derive.*\b(Parser|Args|Subcommand|ValueEnum)\b").unwrap());
    let whole_item_is_help = in_help;
    for token in tokens {
        match token {
            TokenTree::Literal(literal) => shown.push(literal.to_string()),
            TokenTree::Group(group) => {
                let attribute = group.delimiter() == proc_macro2::Delimiter::Bracket;
                let text = if attribute { group.stream().to_string() } else { String::new() };
                in_help |= CLAP.is_match(&text);
                if in_help || !text.starts_with("doc =") {
                    shown_text(group.stream(), in_help, shown);
                }
                in_help &= whole_item_is_help || attribute;
            }
            TokenTree::Ident(_) | TokenTree::Punct(_) => {}
        }
    }
}

fn rule_numbers_shown_by(source: &str) -> Vec<String> {
    static RULE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"(?-u)\bR\d{1,2}\b").unwrap());
    let without_tests = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let mut shown = Vec::new();
    shown_text(without_tests.parse().unwrap(), false, &mut shown);
    shown.retain(|text| RULE.is_match(text));
    shown
}

#[test]
fn messages_and_help_cite_no_rule_numbers() {
    let is_test = |path: &Path| path.with_extension("").iter().any(|part| part == "tests");
    let mut violations = Vec::new();
    for (path, text) in files(&[".rs"]).iter().filter(|(path, _)| !is_test(path)) {
        let found = rule_numbers_shown_by(text).into_iter();
        violations.extend(found.map(|text| format!("{}: {text}", path.display())));
    }
    report(&violations);
}

#[test]
fn rule_numbers_are_found_in_messages_and_help_but_not_in_comments() {
    let source = r#"
        #[derive(clap::Args)] struct Options { /** Help (R1). */ flag: bool }
        /// A comment (R2).
        enum Error { /** A comment (R3). */ #[error("a message (R4)")] Failed }"#;
    assert_eq!(rule_numbers_shown_by(source), ["\" Help (R1). \"", "\"a message (R4)\""]);
}

#[test]
fn doc_comments_say_more_than_the_name() {
    let short = Regex::new(r"^/// (?:(?:The|Its|An?) (\w+)|See the module.*)\.$").unwrap();
    let mut violations = Vec::new();
    for (path, text) in files(&[".rs"]) {
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        for (index, pair) in lines.windows(2).enumerate() {
            let Some(comment) = short.captures(pair[0]) else { continue };
            let item = pair[1].to_lowercase();
            let repeats = comment.get(1).is_none_or(|name| item.contains(name.as_str()));
            if repeats && !item.starts_with("///") {
                violations.push(format!("{}:{}: {}", path.display(), index + 1, pair[0]));
            }
        }
    }
    report(&violations);
}
