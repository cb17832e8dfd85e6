//! `holdfast backup list`, `create` and `restore` with one of the cluster's BackupTargets.
//!
//! These commands only create, annotate and read Kubernetes objects, as a user of kubectl could. The
//! controllers do the work, so it goes on if the command is interrupted, and neither the key nor any
//! data reach this machine.

mod create;
mod list;
mod restore;

pub use create::create;
pub use list::list;
pub use restore::{Claims, Request, restore};

use crate::connection::api::ApiType;
use crate::connection::kubectl::Kubectl;
use crate::connection::target::TargetOptions;
use anyhow::{Context as _, Result};
use core::time::Duration;
use jiff::Timestamp;
use resources::{BackupTarget, meta};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const NOT_STARTED: &str = "waiting for a holdfast-controller pod to take the request";
const OR_DIRECTLY: &str = "to reach a directory or a bucket directly, pass --target and --key-file";

/// A BackupTarget that exists.
pub struct ClusterTarget {
    kubectl: Kubectl,
    name: String,
}

impl ClusterTarget {
    /// The BackupTarget called `name`, or the only one.
    pub fn find(options: &TargetOptions, name: Option<&str>) -> Result<Self> {
        let Ok(Some(kubectl)) = options.kubernetes() else {
            let reason = format!("only Kubernetes has BackupTargets; {OR_DIRECTLY}");
            return Err(invalid("target", reason).into());
        };
        let targets = kubectl.all::<BackupTarget>().list()?;
        let names: Vec<&str> = targets.iter().map(meta::name).collect();
        let name = choose(&names, name).map_err(|reason| invalid("target", reason))?.to_owned();
        Ok(Self { kubectl, name })
    }

    fn get<K: ApiType>(&self, name: &str) -> Result<K> {
        self.kubectl
            .all()
            .find(name)?
            .with_context(|| format!("{} {name} was deleted", K::kind(&())))
    }

    /// Gives the `annotation` of an object a new value.
    fn request<K: ApiType>(&self, name: &str, annotation: &str) -> Result<()> {
        let assignment = format!("{annotation}={}", Timestamp::now());
        self.kubectl.run(&["annotate", "--overwrite", &K::resource(), name, &assignment]).map(drop)
    }
}

fn invalid(field: &'static str, reason: String) -> backup::Error {
    backup::Error::Invalid { field, reason }
}

/// A time in RFC 3339; empty if there is none.
fn time_text(time: Option<Timestamp>) -> String {
    time.map(|time| time.to_string()).unwrap_or_default()
}

fn choose<'n>(names: &[&'n str], wanted: Option<&'n str>) -> Result<&'n str, String> {
    let accepted = names.join(", ");
    match (names, wanted) {
        ([], _) => Err(format!("the cluster has no BackupTarget; {OR_DIRECTLY}")),
        ([only], None) => Ok(only),
        (_, None) => Err(format!("there are several; pass --target with one of {accepted}")),
        (_, Some(name)) if names.contains(&name) => Ok(name),
        (_, Some(name)) => {
            Err(format!("{name:?} is not a BackupTarget; accepted: {accepted}; {OR_DIRECTLY}"))
        }
    }
}

/// Refuses the first of these options that was given.
pub fn refuse_direct_options(options: &[(&'static str, bool)]) -> Result<()> {
    match options.iter().find(|(_, is_given)| *is_given) {
        Some((option, _)) => {
            Err(invalid(option, format!("it does not apply to a BackupTarget; {OR_DIRECTLY}"))
                .into())
        }
        None => Ok(()),
    }
}

/// Prints what a request is doing, whenever that changes.
#[derive(Default)]
struct Narrator {
    last: String,
}

impl Narrator {
    fn say(&mut self, subject: &str, message: &str) {
        if !message.is_empty() && message != self.last {
            eprintln!("{subject}: {message}");
            self.last = message.to_owned();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_target_is_the_default_and_other_choices_are_named() {
        for (names, wanted, expected) in [
            (&["nas"][..], None, Ok("nas")),
            (&["nas", "s3"], Some("s3"), Ok("s3")),
            (&["nas", "s3"], None, Err("one of nas, s3")),
            (&["nas"], Some("/mnt/backups"), Err("--key-file")),
            (&[], None, Err("no BackupTarget")),
        ] {
            match (choose(names, wanted), expected) {
                (Err(message), Err(part)) => assert!(message.contains(part), "{message}"),
                (chosen, expected) => assert_eq!(chosen.ok(), expected.ok()),
            }
        }
    }
}
