//! Creates a BackupRestore for each claim, and follows them.

use super::list::claim_of;
use super::{ClusterTarget, NOT_STARTED, Narrator, POLL_INTERVAL, name_of};
use crate::confirm::Confirmation;
use crate::output::{Output, Table};
use anyhow::{Context as _, Result, ensure};
use health::kubernetes::{full_name, text};
use health::restores::{RestorePhase, RestoreSpec};
use serde::Deserialize as _;
use serde_json::{Value, json};

const RESTORES: &str = "backuprestores.holdfast.dev";

pub enum Claims<'a> {
    /// Ids of backups, and claims for their newest.
    Named(&'a [String]),
    /// All that have a backup, in this namespace or in any.
    All { namespace: Option<&'a str> },
}

pub struct Request<'a> {
    pub claims: Claims<'a>,
    /// Another claim for the data.
    pub into: Option<&'a str>,
    pub cluster: Option<&'a str>,
    pub in_place: bool,
    pub confirmation: Confirmation,
}

/// Restores what can be restored, and then fails if anything could not.
pub fn restore(target: &ClusterTarget, request: &Request<'_>, output: Output) -> Result<()> {
    let existing = target.kubectl.list(&[RESTORES])?;
    let claims = target.kubectl.list(&["persistentvolumeclaims", "--all-namespaces"])?;
    let unfinished = |spec: &RestoreSpec| {
        existing
            .iter()
            .find(|object| spec_of(object) == *spec && phase(object) != RestorePhase::Done)
    };
    let mut wanted = Vec::new();
    for spec in specs(target, request)? {
        let is_taken = claims.iter().any(|claim| full_name(claim) == spec.into);
        if !is_taken || spec.in_place || unfinished(&spec).is_some() {
            wanted.push(spec);
            continue;
        }
        ensure!(
            matches!(request.claims, Claims::All { .. }),
            "claim {} exists; name another with --claim, or replace its data with --in-place",
            spec.into
        );
        eprintln!("{} exists, and is left as it is.", spec.into);
    }
    if request.confirmation.dry_run {
        return show(&Vec::from_iter(wanted.iter().map(|spec| json!({ "spec": spec }))), output);
    }
    if matches!(request.claims, Claims::All { .. }) && !wanted.is_empty() {
        let mut table = Table::new(&["ACTION", "CLAIM"]);
        for spec in &wanted {
            let exists = claims.iter().any(|claim| full_name(claim) == spec.into);
            let action = if exists { "replace" } else { "create" };
            table.row([action.to_owned(), spec.into.escape_debug().to_string()]);
        }
        eprint!("{}", table.render());
        request.confirmation.ask("Restore these claims, and create their namespaces?")?;
    }
    let mut names = Vec::new();
    for spec in &wanted {
        names.push(match unfinished(spec) {
            Some(object) => name_of(object).to_owned(),
            None => submit(target, spec, &request.claims)?,
        });
    }
    let done = follow(target, &names)?;
    show(&done, output)?;
    ensure!(
        done.len() == names.len(),
        "only {} of {} claims were restored",
        done.len(),
        names.len()
    );
    Ok(())
}

fn specs(target: &ClusterTarget, request: &Request<'_>) -> Result<Vec<RestoreSpec>> {
    let spec = |claim: &str, backup: Option<&str>| RestoreSpec {
        target: target.name.clone(),
        claim: claim.to_owned(),
        backup: backup.map(str::to_owned),
        cluster: request.cluster.map(str::to_owned),
        into: request.into.unwrap_or(claim).to_owned(),
        in_place: request.in_place,
        storage_class_name: None,
    };
    let mut specs = Vec::new();
    let namespace = match request.claims {
        Claims::Named(names) => {
            ensure!(names.len() == 1 || request.into.is_none(), "--claim takes one backup");
            let has_ids = names.iter().any(|name| !name.contains('/'));
            let listings = if has_ids { target.listings()? } else { Vec::new() };
            for name in names {
                if name.contains('/') {
                    specs.push(spec(name, None));
                } else {
                    specs.push(spec(&claim_of(&listings, name)?, Some(name)));
                }
            }
            return Ok(specs);
        }
        Claims::All { namespace } => namespace,
    };
    for listing in target.listings()? {
        let claim = text(&listing, "/claim");
        match claim.split_once('/') {
            Some((own, _)) if namespace.is_none_or(|wanted| wanted == own) => {
                specs.push(spec(claim, None));
            }
            None if namespace.is_none() => {
                eprintln!("Volume {claim} had no claim; restore it with --target and --key-file.");
            }
            _ => {}
        }
    }
    ensure!(
        !specs.is_empty(),
        "the target has no backup of such a claim; see `holdfast backup list`"
    );
    Ok(specs)
}

/// Creates the BackupRestore, and returns its name.
fn submit(target: &ClusterTarget, spec: &RestoreSpec, claims: &Claims<'_>) -> Result<String> {
    let kubectl = &target.kubectl;
    let object = json!({
        "apiVersion": "holdfast.dev/v1alpha1",
        "kind": "BackupRestore",
        "metadata": { "generateName": spec.name_prefix() },
        "spec": spec,
    });
    let create = ["create", "-f", "-", "-o", "jsonpath={.metadata.name}"];
    let (namespace, _) = spec.into.split_once('/').unwrap_or_default();
    if kubectl.find(&["namespace", "--", namespace])?.is_none() {
        // `--all` in a new cluster finds none of the namespaces. Any other may be a typing error.
        ensure!(
            matches!(claims, Claims::All { .. }),
            "there is no namespace {namespace}; create it first"
        );
        kubectl.run(&["create", "namespace", "--", namespace])?;
    }
    let name = kubectl.run_with(&create, &object.to_string())?;
    eprintln!(
        "{}: the cluster restores it, also if you interrupt this command. To cancel it before the claim is replaced: kubectl delete backuprestore {name}",
        spec.into
    );
    Ok(name)
}

/// Waits until each request is done or has failed, and returns those that are done.
fn follow(target: &ClusterTarget, names: &[String]) -> Result<Vec<Value>> {
    let mut open = Vec::from_iter(names.iter().map(|name| (name, Narrator::default())));
    let mut done = Vec::new();
    while !open.is_empty() {
        std::thread::sleep(POLL_INTERVAL);
        let objects = target.kubectl.list(&[RESTORES])?;
        for (name, mut narrator) in core::mem::take(&mut open) {
            let object = objects.iter().find(|object| name_of(object) == name);
            let object = object.with_context(|| format!("BackupRestore {name} was deleted"))?;
            let into = text(object, "/spec/into");
            let error = text(object, "/status/error");
            match phase(object) {
                RestorePhase::Done => done.push(object.clone()),
                _ if error.is_empty() => {
                    narrator.say(into, object["status"]["message"].as_str().unwrap_or(NOT_STARTED));
                    open.push((name, narrator));
                }
                // It has created nothing, and must not surprise the user by succeeding later.
                RestorePhase::Pending => {
                    target.kubectl.run(&["delete", RESTORES, name])?;
                    eprintln!("{into}: {error}");
                }
                // Without the request, the restored volume would stay reserved for a claim of this name.
                RestorePhase::Binding => eprintln!(
                    "{into}: {error}; BackupRestore {name} continues when that is corrected, so do not delete it"
                ),
                RestorePhase::Restoring => eprintln!(
                    "{into}: {error}; BackupRestore {name} keeps trying until you delete it"
                ),
            }
        }
    }
    Ok(done)
}

fn spec_of(object: &Value) -> RestoreSpec {
    RestoreSpec::deserialize(&object["spec"]).unwrap_or_default()
}

fn phase(object: &Value) -> RestorePhase {
    RestorePhase::deserialize(&object["status"]["phase"]).unwrap_or_default()
}

fn show(objects: &[Value], output: Output) -> Result<()> {
    output.show(&json!(objects), || {
        let mut table = Table::new(&["CLAIM", "FROM", "BACKUP TIME", "RESULT"]);
        for object in objects {
            let fields = ["/spec/into", "/spec/claim", "/status/backupTime", "/status/message"];
            table.row(fields.map(|field| text(object, field).to_owned()));
        }
        table
    })
}
