//! Parses a configuration file that may have been written for a newer release.

use serde::de::DeserializeOwned;
use toml::{Table, de::Error};

/// An unknown key is an error, unless the list `ignore_unknown` names it, as in ssh_config(5).
pub(super) fn parse<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    let mut table: Table = text.parse()?;
    // Only errors from the text itself have a position.
    let Some(listed) = table.remove("ignore_unknown") else { return toml::from_str(text) };
    for key in listed.try_into::<Vec<String>>()? {
        let alone = Table::from_iter([(key.clone(), false.into())]);
        if alone.try_into::<T>().is_err_and(|error| error.message().starts_with("unknown field")) {
            table.remove(&key);
        }
    }
    table.try_into()
}

#[cfg(test)]
mod tests {
    #[derive(serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Settings {
        node: Option<u64>,
    }

    #[test]
    fn only_listed_keys_may_be_unknown() {
        let node = |rest| {
            super::parse::<Settings>(&format!("ignore_unknown = ['new', 'node']\n{rest}"))
                .ok()?
                .node
        };
        assert_eq!(node("node = 1\nnew = 2"), Some(1));
        assert_eq!(node("node = 1\nother = 2"), None);
    }
}
