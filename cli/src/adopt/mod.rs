//! `holdfast adopt`: recreates the PersistentVolumes, claims and VolumeSnapshots of existing data.

mod class;
mod manifests;
mod plan;
mod record;
#[cfg(test)]
mod tests;

use self::manifests::Overrides;
pub use self::manifests::full_name as parse_claim;
pub use self::record::Record;
use crate::connection::api::ApiType as _;
use crate::connection::kubectl::Kubectl;
use crate::connection::target::TargetOptions;
use crate::gather::{Depth, Gathered, Origin, Source};
use crate::terminal::confirm::Confirmation;
use crate::terminal::output::{Output, Table};
use anyhow::{Result, bail, ensure};
use client::api::Volume;
use health::binding::is_live;
use health::kubernetes::{Kind as _, Kubernetes, Object, claim_ref};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim, Secret};
use k8s_openapi::api::storage::v1::StorageClass;
use plan::{Action, Plan, Planner, Step, stage_secret};
use resources::snapshots::{VolumeSnapshot, VolumeSnapshotContent};
use resources::{Resource as _, meta};
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// Objects of several kinds, as `kubectl create` reads them.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct List<'o> {
    api_version: &'static str,
    kind: &'static str,
    items: Vec<&'o Object>,
}

#[derive(Clone, Debug, Default, clap::Args)]
pub struct AdoptArguments {
    /// Adopt only the volume with this name, id or claim.
    volume: Option<String>,
    /// Create the objects instead of printing them.
    #[arg(long)]
    apply: bool,
    #[command(flatten)]
    overrides: Overrides,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// Adopts what can be adopted, and then fails if anything could not.
pub async fn adopt(
    options: &TargetOptions,
    arguments: AdoptArguments,
    output: Output,
) -> Result<()> {
    if arguments.apply {
        options.reject_endpoints("adopt --apply")?;
    }
    let kubectl = options.kubernetes()?;
    let plan = prepare(options, kubectl.as_ref(), &arguments).await?;
    let prints_objects = !arguments.apply && !arguments.confirmation.dry_run;
    if prints_objects {
        let (new, changed): (Vec<_>, Vec<_>) =
            plan.steps.iter().partition(|step| step.action == Action::Create);
        let items = new.iter().map(|step| &step.object).collect();
        let list = List { api_version: "v1", kind: "List", items };
        output.line(&format!("{:#}", serde_json::to_value(list)?))?;
        for step in changed {
            eprintln!("PersistentVolume {} must be changed: use --apply", step.object.full_name());
        }
    } else if output.json || !plan.steps.is_empty() {
        output.show(&json!(plan), || table(&plan))?;
    }
    for line in plan.notes.iter().chain(&plan.refused) {
        eprintln!("{line}");
    }
    if plan.steps.is_empty() {
        eprintln!("There is nothing to adopt, so nothing was changed.");
    } else if !prints_objects
        && arguments.confirmation.ask("Apply these changes to Kubernetes?")?
        && let Some(kubectl) = &kubectl
    {
        for step in &plan.steps {
            execute(kubectl, step)?;
        }
        eprintln!("Done. Pods can now use these claims.");
    }
    ensure!(
        plan.refused.is_empty(),
        "{} of the volumes and snapshots cannot be adopted",
        plan.refused.len()
    );
    Ok(())
}

/// Creates the missing objects of one volume, with `labels` on its claim.
pub async fn adopt_restored(
    options: &TargetOptions,
    kubectl: &Kubectl,
    volume_id: &str,
    labels: &BTreeMap<String, String>,
) -> Result<()> {
    let arguments = AdoptArguments { volume: Some(volume_id.into()), ..AdoptArguments::default() };
    let mut plan = prepare(options, Some(kubectl), &arguments).await?;
    ensure!(plan.refused.is_empty(), "{}", plan.refused.join("; "));
    for note in &plan.notes {
        eprintln!("{note}");
    }
    for step in &mut plan.steps {
        if let Object::PersistentVolumeClaim(claim) = &mut step.object {
            claim.metadata.labels = Some(labels.clone());
        }
        execute(kubectl, step)?;
    }
    Ok(())
}

async fn prepare(
    options: &TargetOptions,
    kubectl: Option<&Kubectl>,
    arguments: &AdoptArguments,
) -> Result<Plan> {
    let mut source = Source::new(options, Origin::default()).await?;
    let Gathered { seen, mut snapshots, .. } = source.gather(Depth::Snapshots).await?;
    if let Some(error) = seen.leader_error {
        bail!("cannot list the volumes: {error}; run `holdfast status`");
    }
    let only =
        arguments.volume.as_ref().map(|name| find(&seen.cluster.volumes, name)).transpose()?;
    if only.is_some() {
        snapshots.clear();
    }
    snapshots.retain(|snapshot| snapshot.ready && !snapshot.claim.is_empty());
    let mut kubernetes = Kubernetes::default();
    let mut notes = Vec::new();
    if let Some(kubectl) = kubectl {
        let mut kinds = vec![
            Namespace::resource(),
            PersistentVolume::resource(),
            PersistentVolumeClaim::resource(),
            StorageClass::resource(),
        ];
        let snapshot_api = VolumeSnapshot::api_version(&());
        if kubectl.run(&["api-versions"])?.lines().any(|api| api == snapshot_api) {
            kinds.extend([VolumeSnapshot::resource(), VolumeSnapshotContent::resource()]);
        } else if !snapshots.is_empty() {
            snapshots.clear();
            notes.push(format!(
                "snapshots are skipped: install the CRDs of {snapshot_api} and repeat this"
            ));
        }
        kubernetes.objects = kubectl.several(&kinds, None).query_list().await?;
    }
    let planner = Planner {
        cluster: &seen.cluster,
        kubernetes: &kubernetes,
        overrides: &arguments.overrides,
    };
    let mut plan = planner.plan(only, &snapshots);
    if let Some(kubectl) = kubectl {
        notes.extend(missing_secrets(kubectl, &plan));
    }
    plan.notes.extend(notes);
    Ok(plan)
}

fn find<'v>(volumes: &'v [Volume], name: &str) -> Result<&'v Volume> {
    let named = |volume: &&Volume| {
        is_live(volume) && [&*volume.volume_id, &volume.name, &volume.claim].contains(&name)
    };
    match volumes.iter().filter(named).collect::<Vec<_>>()[..] {
        [volume] => Ok(volume),
        [] => {
            bail!("no usable volume has the name, id or claim {name:?}; see `holdfast volume list`")
        }
        _ => bail!(
            "several volumes have had the claim {name}; use an id from `holdfast volume list`"
        ),
    }
}

/// The namespace and the name of the Secret of a PersistentVolume.
fn secret_of(volume: &PersistentVolume) -> Option<(&str, &str)> {
    let secret = stage_secret(volume)?;
    Some((secret.namespace.as_deref()?, secret.name.as_deref()?))
}

fn missing_secrets(kubectl: &Kubectl, plan: &Plan) -> Vec<String> {
    let volumes = plan.steps.iter().filter_map(|step| PersistentVolume::of(&step.object));
    let secrets: BTreeSet<_> = volumes.filter_map(secret_of).collect();
    let note = |(namespace, name)| {
        let state = match kubectl.namespaced::<Secret>(namespace).exists(name) {
            Ok(false) => "does not exist",
            Ok(true) => return None,
            Err(_) => "cannot be checked",
        };
        Some(format!(
            "Secret {namespace}/{name} {state}: pods wait until it has the volume's passphrase"
        ))
    };
    secrets.into_iter().filter_map(note).collect()
}

/// The Secret and the mount options of a PersistentVolume, as table cells.
fn secret_and_options(volume: &PersistentVolume) -> [String; 2] {
    let secret = secret_of(volume).map(|(namespace, name)| format!("{namespace}/{name}"));
    let options = volume.spec.as_ref().and_then(|spec| spec.mount_options.as_deref());
    [secret.unwrap_or_default(), options.unwrap_or_default().join(",")]
}

/// The Secret and the mount options that `claim` would get, if its PersistentVolume was `recorded` so.
/// `None` if its class is not among `classes`.
pub fn preview(classes: &[StorageClass], recorded: &Record, claim: &str) -> Option<[String; 2]> {
    let class = class::find(classes.iter(), recorded.volume_spec.storage_class_name.as_ref()?)?;
    let mut volume = PersistentVolume::default();
    volume.metadata.name = recorded.name.clone();
    class::apply(class, &manifests::metadata(claim), &mut volume);
    Some(secret_and_options(&volume))
}

fn table(plan: &Plan) -> Table {
    let mut table = Table::new(&["ACTION", "KIND", "NAME", "SECRET", "MOUNT OPTIONS"]);
    for Step { action, object } in &plan.steps {
        let [secret, options] =
            PersistentVolume::of(object).map(secret_and_options).unwrap_or_default();
        let action = format!("{action:?}").to_lowercase();
        table.row([action, object.kind().to_owned(), object.full_name(), secret, options]);
    }
    table
}

fn execute(kubectl: &Kubectl, Step { action, object }: &Step) -> Result<()> {
    match (action, object) {
        (Action::Rebind, Object::PersistentVolume(volume)) => rebind(kubectl, volume),
        (Action::Replace, _) => {
            delete_keeping_data(kubectl, &object.full_name())?;
            kubectl.create(object).map(drop)
        }
        _ => kubectl.create(object).map(drop),
    }
}

/// Stores the new claim of `volume`, unless the object has changed since it was read.
fn rebind(kubectl: &Kubectl, volume: &PersistentVolume) -> Result<()> {
    let mut claim = claim_ref(volume).cloned().unwrap_or_default();
    // A patch keeps what it omits, so empty values clear those of the previous claim.
    claim.uid.get_or_insert_default();
    claim.resource_version.get_or_insert_default();
    let mut patch = PersistentVolume::default();
    patch.metadata.resource_version = volume.metadata.resource_version.clone();
    patch.spec.get_or_insert_default().claim_ref = Some(claim);
    kubectl.all::<PersistentVolume>().patch(meta::name(volume), &patch)
}

/// Deletes the PersistentVolume `name`, which its volume must outlive.
fn delete_keeping_data(kubectl: &Kubectl, name: &str) -> Result<()> {
    let volumes = kubectl.all::<PersistentVolume>();
    let mut retain = PersistentVolume::default();
    retain.spec.get_or_insert_default().persistent_volume_reclaim_policy = Some("Retain".into());
    volumes.patch(name, &retain)?;
    volumes.start_deletion(name)?;

    let mut release = PersistentVolume::default();
    release.metadata.finalizers = Some(Vec::new());
    match volumes.patch(name, &release) {
        Err(error) if volumes.exists(name)? => Err(error),
        _ => Ok(()),
    }
}
