//! Asks a target for the backup that a restore would take, before any volume is created for it.

use crate::api::{Api, Error, Result};
use crate::mover::{Movers, State, Task};
use client::api::ClusterView;
use client::backup::ABSENCE_MARKER;
use jiff::Timestamp;
use k8s::Kind;
use manifest::report::Backup;
use resources::meta::{annotation, created, name, uid};
use resources::{BackupSource, BackupTarget};

/// With the value "true", an administrator says that a directory is empty because it is new.
const NEW_ANNOTATION: &str = "holdfast.dev/new";
/// A failed lookup is repeated after a quarter of the time that it has been wanted, within these limits.
const RETRY_SECONDS: core::ops::RangeInclusive<i64> = 15..=300;
/// The Jobs that run at a time. Each pending claim needs one, outside the quota of its namespace.
const MAX_LOOKUPS: usize = 8;

/// Selects one backup.
pub struct Selection<'a> {
    /// `namespace/name`. The mover considers no backup of another claim.
    pub claim: String,
    pub backup: Option<&'a str>,
    pub cluster: Option<&'a str>,
    /// Refuses the backup of a raw block volume. Its user has written every byte, and the node would
    /// check and mount those as root.
    pub filesystem_only: bool,
}

impl Selection<'_> {
    /// The mover's command line, without a volume.
    pub async fn arguments(&self, api: &Api) -> Result<Vec<String>> {
        let own_cluster = api.cluster.view_cluster(ClusterView::Members).await?.cluster_id;
        let mut arguments = vec![
            "download".to_owned(),
            format!("--claim={}", self.claim),
            format!("--own-cluster={own_cluster}"),
        ];
        if let Some(backup) = self.backup {
            arguments.push(format!("--backup={backup}"));
        }
        if let Some(cluster) = self.cluster {
            arguments.push(format!("--cluster={cluster}"));
        }
        if self.filesystem_only {
            arguments.push("--filesystem-only".into());
        }
        Ok(arguments)
    }
}

pub enum Lookup {
    Running,
    /// The backup, unless the Job's log cannot be read.
    Found(Result<Box<Backup>>),
    /// The target was read, and has none. Carries the mover's message.
    NoBackup(String),
}

/// Starts or continues the lookup for `owner`, a claim or a BackupRestore.
///
/// # Errors
/// [`Error::Failed`] while it is not known whether the target has such a backup.
pub async fn look_up(
    api: &Api,
    movers: &mut Movers<'_>,
    owner: &impl Kind,
    target: &BackupTarget,
    selection: &Selection<'_>,
) -> Result<Lookup> {
    let mut arguments = selection.arguments(api).await?;
    // A Job that failed would leave a pod in `Error` and a Warning for each new claim. The answer does not
    // come from the log, because a restore must work where the API server cannot reach the kubelets.
    arguments.push("--absence-file=/dev/termination-log".into());
    let may_lack_repository = may_lack_repository(target);
    if !may_lack_repository {
        arguments.push("--expect-repository".into());
    }
    let key = format!("{} {arguments:?}", uid(owner));
    let waited = Timestamp::now().as_second() - created(owner).as_second();
    let retry_seconds = (waited / 4).clamp(*RETRY_SECONDS.start(), *RETRY_SECONDS.end());
    let task = Task::new("lookup", &key, target)
        .on_behalf_of(owner.meta().namespace.as_deref())
        .briefly()
        .repeated_after(retry_seconds as i32);
    match movers.state(&task).await {
        Ok(State::Absent) => {
            movers.start_within(MAX_LOOKUPS, &task, arguments).await.map(|()| Lookup::Running)
        }
        Ok(State::Running) => Ok(Lookup::Running),
        Ok(State::Succeeded) => match movers.termination_message(&task).await? {
            Some(message) => absence(&message),
            None => Ok(Lookup::Found(movers.output(&task).await)),
        },
        Err(Error::Failed(message)) if !may_lack_repository && !has_had_repository(target) => {
            Err(Error::Failed(format!(
                "{message}; if the directory is new, run `kubectl annotate backuptarget {} {NEW_ANNOTATION}=true`",
                name(target)
            )))
        }
        Err(error) => Err(error),
    }
}

/// kubelet writes its own errors into a termination message too. No claim may start empty because of one.
fn absence(message: &str) -> Result<Lookup> {
    match message.strip_prefix(ABSENCE_MARKER) {
        Some(absence) => Ok(Lookup::NoBackup(absence.to_owned())),
        None => Err(Error::Failed(format!("the result of the lookup is unreadable: {message}"))),
    }
}

/// Whether a backup may create the repository of a `target` that has not had one with its present spec.
/// In a share that is not mounted, that would make the claims start empty that wait for their backups.
pub async fn may_create_repository(api: &Api, target: &BackupTarget) -> Result<bool> {
    if is_surely_reached(target) {
        return Ok(true);
    }
    let sources = api.list::<BackupSource>().await?;
    Ok(!sources.iter().any(|source| source.spec.target == name(target)))
}

/// Whether a target without a repository is new, rather than emptied or unmounted.
fn may_lack_repository(target: &BackupTarget) -> bool {
    !has_had_repository(target) && is_surely_reached(target)
}

/// A bucket that answers is the real one, but a share that is not mounted looks like a new directory.
fn is_surely_reached(target: &BackupTarget) -> bool {
    let is_declared_new = annotation(target, NEW_ANNOTATION) == Some("true");
    target.spec.url.is_some() || is_declared_new
}

/// An earlier spec counts too, because the change may have been a mistake.
pub fn has_had_repository(target: &BackupTarget) -> bool {
    target.status.as_ref().is_some_and(|status| status.initialized_generation > 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::parse;
    use serde_json::{Value, json};

    #[test]
    fn only_the_movers_own_message_means_that_there_is_no_backup() {
        assert!(matches!(absence(&format!("{ABSENCE_MARKER}none")), Ok(Lookup::NoBackup(_))));
        assert!(absence("Error on reading termination log").is_err());
    }

    #[test]
    fn missing_repository_counts_as_no_backup_only_in_a_new_target() {
        let bucket = json!({ "secretName": "s", "url": "s3://backups" });
        let share = json!({ "secretName": "s", "directory": {} });
        let used = json!({ "initializedGeneration": 1 });
        for (spec, status, annotation, expected) in [
            (&bucket, &Value::Null, "", true),
            (&bucket, &json!({ "initializedGeneration": 0 }), "", true),
            (&bucket, &used, "", false),
            (&share, &Value::Null, "", false),
            (&share, &Value::Null, "true", true),
            (&share, &used, "true", false),
        ] {
            let metadata =
                json!({ "generation": 2, "annotations": { NEW_ANNOTATION: annotation } });
            let target = json!({ "metadata": metadata, "spec": spec, "status": status });
            assert_eq!(may_lack_repository(&parse(target.clone())), expected, "{target}");
        }
    }
}
