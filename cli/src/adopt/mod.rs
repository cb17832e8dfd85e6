//! `holdfast adopt`: recreates the PersistentVolumes, claims and VolumeSnapshots of existing data.

mod class;
mod manifests;
mod plan;
#[cfg(test)]
mod tests;

pub use self::manifests::full_name as parse_claim;
use self::manifests::{Overrides, SNAPSHOT_API};
use crate::confirm::Confirmation;
use crate::connection::kubectl::Kubectl;
use crate::connection::target::TargetOptions;
use crate::gather::{Depth, Gathered, Origin, Source};
use crate::output::{Output, Table};
use anyhow::{Result, bail, ensure};
use client::api::Volume;
use health::binding::is_live;
use health::kubernetes::{Kubernetes, full_name, items, text};
use plan::{Action, Plan, Planner, Step};
use serde_json::{Value, json};
use std::collections::BTreeSet;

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
        let items: Vec<&Value> = new.iter().map(|step| &step.object).collect();
        output.line(&format!(
            "{:#}",
            json!({ "apiVersion": "v1", "kind": "List", "items": items })
        ))?;
        for step in changed {
            eprintln!("PersistentVolume {} must be changed: use --apply", full_name(&step.object));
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
    labels: Value,
) -> Result<()> {
    let arguments = AdoptArguments { volume: Some(volume_id.into()), ..AdoptArguments::default() };
    let mut plan = prepare(options, Some(kubectl), &arguments).await?;
    ensure!(plan.refused.is_empty(), "{}", plan.refused.join("; "));
    for note in &plan.notes {
        eprintln!("{note}");
    }
    for step in plan.steps.iter_mut().filter(|step| step.object["kind"] == "PersistentVolumeClaim")
    {
        step.object["metadata"]["labels"] = labels.clone();
    }
    for step in &plan.steps {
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
        let mut kinds =
            "namespaces,persistentvolumes,persistentvolumeclaims,storageclasses".to_owned();
        if kubectl.run(&["api-versions"])?.lines().any(|api| api == SNAPSHOT_API) {
            kinds += ",volumesnapshots,volumesnapshotcontents";
        } else if !snapshots.is_empty() {
            snapshots.clear();
            notes.push(format!(
                "snapshots are skipped: install the CRDs of {SNAPSHOT_API} and repeat this"
            ));
        }
        kubernetes.objects = kubectl.query_list(&[&kinds, "--all-namespaces"]).await?;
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

fn missing_secrets(kubectl: &Kubectl, plan: &Plan) -> Vec<String> {
    let secrets =
        plan.steps.iter().filter_map(|step| step.object.pointer("/spec/csi/nodeStageSecretRef"));
    let secrets: BTreeSet<_> =
        secrets.map(|secret| (text(secret, "/namespace"), text(secret, "/name"))).collect();
    let note = |(namespace, name)| {
        let get =
            ["get", "secret", "--ignore-not-found", "-o", "name", "-n", namespace, "--", name];
        let state = match kubectl.run(&get) {
            Ok(found) if found.is_empty() => "does not exist",
            Ok(_) => return None,
            Err(_) => "cannot be checked",
        };
        Some(format!(
            "Secret {namespace}/{name} {state}: pods wait until it has the volume's passphrase"
        ))
    };
    secrets.into_iter().filter_map(note).collect()
}

/// The Secret and the mount options of a PersistentVolume, as table cells.
fn secret_and_options(volume: &Value) -> [String; 2] {
    let secret = full_name(&json!({ "metadata": volume["spec"]["csi"]["nodeStageSecretRef"] }));
    let options = items(volume, "/spec/mountOptions").iter().filter_map(Value::as_str);
    [secret, Vec::from_iter(options).join(",")]
}

/// The Secret and the mount options that `claim` would get, if its PersistentVolume was `recorded` so.
/// `None` if its class is not among `classes`.
pub fn preview(classes: &[Value], recorded: &Value, claim: &str) -> Option<[String; 2]> {
    let mut volume = json!({ "metadata": { "name": recorded["name"] } });
    class::apply(class::find(classes, recorded)?, &manifests::reference(claim), &mut volume);
    Some(secret_and_options(&volume))
}

fn table(plan: &Plan) -> Table {
    let mut table = Table::new(&["ACTION", "KIND", "NAME", "SECRET", "MOUNT OPTIONS"]);
    for Step { action, object } in &plan.steps {
        let [secret, options] = secret_and_options(object);
        let action = format!("{action:?}").to_lowercase();
        table.row([action, text(object, "/kind").to_owned(), full_name(object), secret, options]);
    }
    table
}

fn execute(kubectl: &Kubectl, Step { action, object }: &Step) -> Result<()> {
    let send = |verb| kubectl.run_with(&[verb, "-f", "-"], &object.to_string()).map(drop);
    match action {
        Action::Create => send("create"),
        // The object has a resourceVersion, so this is a compare-and-set.
        Action::Rebind => send("replace"),
        Action::Replace => {
            let name = format!("persistentvolume/{}", full_name(object));
            let patch = |patch: Value| {
                kubectl.run(&["patch", &name, "--type=merge", "-p", &patch.to_string()])
            };
            // The volume must outlive its PersistentVolume.
            patch(json!({ "spec": { "persistentVolumeReclaimPolicy": "Retain" } }))?;
            kubectl.run(&["delete", &name, "--wait=false"])?;
            let released = patch(json!({ "metadata": { "finalizers": null } }));
            if released.is_err() && kubectl.find(&[&name])?.is_some() {
                released?;
            }
            send("create")
        }
    }
}
