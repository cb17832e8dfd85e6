//! Reads what a pool says about itself, and formats new pools, by running `replicator pool`.

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::path::Path;
use std::process::Command;
use uuid::Uuid;

/// The contents of a node's pool device.
#[derive(Clone, Debug)]
pub enum Contents {
    /// No pool: the device is blank or holds something else, or the file does not exist.
    NoPool,
    /// The device may hold a pool, but was not read. Holds the reason.
    Unknown(String),
    Pool(Description),
}

/// The part of the output of `replicator pool show` that decides how a node joins.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Description {
    pub cluster: Uuid,
    /// The node that last used the pool; `None` if no member ever has.
    pub node: Option<u64>,
    /// The cluster's nodes at that time.
    pub nodes: Vec<Member>,
    pub volumes: Vec<IgnoredAny>,
    pub damage: Vec<IgnoredAny>,
}

/// A node in a pool's catalog.
#[derive(Clone, Debug, Deserialize)]
pub struct Member {
    pub node: u64,
    pub name: String,
}

impl Description {
    /// Whether it is certain that the pool holds no replica.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.volumes.is_empty() && self.damage.is_empty()
    }
}

impl Contents {
    /// Reads `device` without changing it.
    #[must_use]
    pub fn read(replicator: &Path, device: &Path) -> Self {
        let read = || {
            let shown = run(replicator, &["show", "--json"], device)?;
            let shown: serde_json::Value = serde_json::from_str(&shown)?;
            anyhow::Ok(match shown["state"].as_str() {
                Some("blank" | "foreign") => Self::NoPool,
                Some("pool" | "overwritten") => Self::Pool(serde_json::from_value(shown)?),
                _ => Self::Unknown(format!("the pool on {} is damaged", device.display())),
            })
        };
        read().unwrap_or_else(|error| Self::Unknown(format!("{error:#}")))
    }

    /// The device that says most about a node's past.
    #[must_use]
    pub fn most_telling(all: &[Self]) -> Self {
        let rank = |contents: &&Self| {
            let has_data = contents.pool().is_some_and(|pool| !pool.is_empty());
            let has_pool = contents.pool().is_some();
            let may_have_pool = matches!(contents, Self::Unknown(_));
            (has_data, contents.is_used(), has_pool, may_have_pool)
        };
        // Reversed, so that the first of equally ranked devices wins.
        all.iter().rev().max_by_key(rank).cloned().unwrap_or(Self::NoPool)
    }

    /// The pool, if there is one.
    #[must_use]
    pub const fn pool(&self) -> Option<&Description> {
        match self {
            Self::Pool(pool) => Some(pool),
            Self::NoPool | Self::Unknown(_) => None,
        }
    }

    /// Whether a member of a cluster has used the pool.
    #[must_use]
    pub fn is_used(&self) -> bool {
        self.pool().is_some_and(|pool| pool.node.is_some() || !pool.is_empty())
    }
}

/// Runs `replicator pool ARGUMENTS --pool DEVICE` and returns its output.
///
/// # Errors
/// If the program fails.
pub fn run(replicator: &Path, arguments: &[&str], device: &Path) -> Result<String> {
    let output =
        Command::new(replicator).arg("pool").args(arguments).arg("--pool").arg(device).output();
    let output = output.with_context(|| format!("starting {}", replicator.display()))?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "pool {}: {}", arguments.join(" "), error.trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
