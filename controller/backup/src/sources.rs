//! Copies the BackupListings of a namespace into the status of its BackupSources. A tenant may read
//! those, and so learns the id of a backup.

use crate::api::{Api, Error, Result, revision};
use resources::meta::{name, namespace, uid};
use resources::{BackupListing, BackupSource, BackupTarget, ListingSpec, SourceStatus};
use std::hash::{BuildHasher as _, RandomState};

/// The most backups in one status. They are divided evenly among the claims.
const MAX_BACKUPS: usize = 500;
/// The most sources that one pass updates, so that no tenant can hold up the backups of others.
const MAX_UPDATES: usize = 20;

/// Updates some of the sources whose status is out of date. Returns whether others are left.
pub async fn update_all(api: &Api) -> Result<bool> {
    let (mut sources, targets) =
        tokio::try_join!(api.list::<BackupSource>(), api.list::<BackupTarget>())?;
    // A refusal may have ended with a change of the namespace's labels.
    sources.retain(|source| {
        let status = source.status.as_ref().filter(|status| status.error.is_empty());
        status.is_none_or(|status| status.revision != basis(source, &targets))
    });
    if sources.is_empty() {
        return Ok(false);
    }
    // In a random order, those that keep failing do not starve the others.
    let order = RandomState::new();
    sources.sort_by_cached_key(|source| order.hash_one(uid(source)));
    let listings = api.list::<BackupListing>().await?;
    let mut has_changed = false;
    for source in sources.iter().take(MAX_UPDATES) {
        match update(api, source, basis(source, &targets), &listings).await {
            Ok(is_changed) => has_changed |= is_changed,
            // A tenant can cause this, and it must not fail the pass.
            Err(error) => tracing::debug!(%error, source = name(source), "cannot list its backups"),
        }
    }
    Ok(has_changed && sources.len() > MAX_UPDATES)
}

/// Returns whether the status has changed.
async fn update(
    api: &Api,
    source: &BackupSource,
    revision: String,
    listings: &[BackupListing],
) -> Result<bool> {
    let mut status = SourceStatus { revision, ..SourceStatus::default() };
    match api.target(&source.spec.target, Some(namespace(source))).await {
        Ok(target) => {
            status.time = target.status.and_then(|status| status.listing.time);
            status.listings = own_listings(source, listings);
        }
        Err(Error::Failed(refusal)) => status.error = refusal,
        Err(error) => return Err(error),
    }
    if source.status.as_ref() == Some(&status) {
        return Ok(false);
    }
    api.set_status(source, status).await?;
    Ok(true)
}

/// Changes with the source, with its target, and whenever that has been listed.
fn basis(source: &BackupSource, targets: &[BackupTarget]) -> String {
    let Some(target) = targets.iter().find(|target| name(*target) == source.spec.target) else {
        return revision(source);
    };
    let listed = target.status.as_ref().and_then(|status| status.listing.time).unwrap_or_default();
    format!("{} {} {listed}", revision(source), revision(target))
}

fn own_listings(source: &BackupSource, all: &[BackupListing]) -> Vec<ListingSpec> {
    let prefix = format!("{}/", namespace(source));
    let specs = all.iter().map(|listing| &listing.spec);
    let own =
        specs.filter(|spec| spec.target == source.spec.target && spec.claim.starts_with(&prefix));
    let mut own = Vec::from_iter(own.take(MAX_BACKUPS).cloned());
    let share = MAX_BACKUPS / own.len().max(1);
    for listing in &mut own {
        listing.backups.truncate(share);
    }
    own
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::parse;
    use serde_json::json;

    #[test]
    fn source_shows_only_its_namespace_and_target_and_is_bounded() {
        let source = json!({ "metadata": { "namespace": "shop" }, "spec": { "target": "nas" } });
        let mut listings = Vec::new();
        for (target, claim) in [
            ("nas", "shop/a"),
            ("nas", "shop/b"),
            ("nas", "shopping/a"),
            ("nas", "shop"),
            ("s3", "shop/a"),
        ] {
            let backups = vec![Default::default(); MAX_BACKUPS];
            let spec =
                ListingSpec { target: target.into(), claim: claim.into(), count: 0, backups };
            listings.push(BackupListing::new("", spec));
        }
        let own = own_listings(&parse(source), &listings);
        let shown = Vec::from_iter(own.iter().map(|own| (own.claim.as_str(), own.backups.len())));
        assert_eq!(shown, [("shop/a", MAX_BACKUPS / 2), ("shop/b", MAX_BACKUPS / 2)]);
    }
}
