//! Decides which backup a restore takes if it is given a name instead of an id. The members of a group
//! return from one moment, or not at all.

use crate::backup::Backup;
use crate::clusters::Activity;
use crate::error::{Error, Result};
use std::collections::{BTreeMap, BTreeSet};

/// A group holds a member back by at most this much. If the member has gone on for longer without the
/// others, the group has ended.
const MAX_HOLD_MS: u64 = 7 * 86_400_000;

/// What restricts the choice.
#[derive(Clone, Copy, Debug, Default)]
pub struct Selection<'a> {
    /// The id of the cluster that restores; empty if unknown.
    pub own_cluster: &'a str,
    /// Only this cluster's backups count. See [`Backup::is_of_cluster`].
    pub cluster: Option<&'a str>,
    /// Only backups with a right date up to this time count.
    pub before_unix_ms: Option<u64>,
}

/// The backup to restore under a name.
#[derive(Clone, Copy, Debug)]
pub struct Choice<'a> {
    pub backup: &'a Backup,
    /// The newest, if it is passed over to keep a group together.
    pub passed_over: Option<&'a Backup>,
}

/// The backups of each name, oldest first. None is empty.
type Histories<'a> = BTreeMap<&'a str, Vec<&'a Backup>>;

/// Chooses among the listed `backups` for each [name](crate::Manifest::name) that has any. A name gets
/// [`Error::Invalid`], with the candidates, if its cluster is in doubt or its group cannot return with it.
#[must_use]
pub fn choose<'a>(
    backups: &'a [Backup],
    selection: Selection<'_>,
) -> BTreeMap<&'a str, Result<Choice<'a>>> {
    let mut histories = Histories::new();
    for backup in backups {
        let is_in_time = |limit| !backup.misdated && backup.manifest.unix_ms <= limit;
        if selection.before_unix_ms.is_none_or(is_in_time)
            && selection.cluster.is_none_or(|cluster| backup.is_of_cluster(cluster))
        {
            histories.entry(backup.manifest.name()).or_default().push(backup);
        }
    }
    let activity = Activity::of(backups);
    let mut choices = BTreeMap::new();
    for (name, history) in &mut histories {
        if let Err(error) = activity.keep_one_line(history, selection.own_cluster) {
            choices.insert(*name, Err(error));
        }
    }
    histories.retain(|name, _| !choices.contains_key(name));

    let chosen = keep_groups_together(backups, &histories);
    for (name, backup) in &chosen {
        let newest = histories[name].last().copied();
        let passed_over = newest.filter(|newest| newest.snapshot != backup.snapshot);
        let mut members =
            backup.manifest.taken_with.iter().filter_map(|name| chosen.get(name.as_str()));
        let choice = match members.find(|member| !member.is_taken_with(backup)) {
            Some(member) => Err(mixed(backup, member)),
            None => Ok(Choice { backup, passed_over }),
        };
        choices.insert(*name, choice);
    }
    choices
}

/// The newest backup of each name that is not ahead of the rest of its group.
fn keep_groups_together<'a>(
    backups: &'a [Backup],
    histories: &Histories<'a>,
) -> BTreeMap<&'a str, &'a Backup> {
    let places = BTreeMap::from_iter(
        backups.iter().zip(0..).map(|(backup, place)| (backup.snapshot, place)),
    );
    // A mover that is killed may have published only a part of a group.
    let is_partial = |backup: &Backup| {
        let mut members = backup
            .manifest
            .taken_with
            .iter()
            .filter_map(|name| histories.get(name.as_str())?.last());
        members.any(|last| {
            !last.is_taken_with(backup) && places[&last.snapshot] < places[&backup.snapshot]
        })
    };
    let mut chosen = BTreeMap::new();
    for (name, history) in histories {
        let complete = history.iter().rfind(|backup| !is_partial(backup));
        if let Some(backup) = complete.or(history.last()) {
            chosen.insert(*name, *backup);
        }
    }

    // The member that is furthest behind decides for its group.
    let mut oldest_first = Vec::from_iter(chosen.values().copied());
    oldest_first.sort_by_key(|backup| -> u64 { places[&backup.snapshot] });
    let mut decided = BTreeSet::new();
    for backup in oldest_first {
        let grouped = last_in_a_group(backup, histories).unwrap_or(backup);
        let Some(members) = standing_group(grouped, histories) else { continue };
        if members.len() > 1
            && members.iter().all(|member| !decided.contains(member.manifest.name()))
        {
            for member in members {
                decided.insert(member.manifest.name());
                chosen.insert(member.manifest.name(), member);
            }
        }
    }
    chosen
}

/// For a `backup` that was taken alone, the last one of its name that was not, unless it has left that group.
fn last_in_a_group<'a>(backup: &Backup, histories: &Histories<'a>) -> Option<&'a Backup> {
    let name = backup.manifest.name();
    if backup.manifest.taken_with.len() > 1 {
        return None;
    }
    let grouped = histories[name].iter().rfind(|earlier| earlier.manifest.taken_with.len() > 1)?;
    let partner = grouped.manifest.taken_with.iter().find(|other| *other != name)?;
    if has_left(grouped, backup, partner) { None } else { Some(grouped) }
}

/// The backup of the same volume as `chosen` that was taken together with another one that `is_restored`.
/// It keeps a group together if a restore is continued after further backups.
pub fn taken_with_restored<'a>(
    backups: &'a [Backup],
    chosen: &Backup,
    is_restored: impl Fn(&Backup) -> bool,
) -> Option<&'a Backup> {
    let is_own = |backup: &Backup| backup.manifest.volume_id == chosen.manifest.volume_id;
    let is_partner = |backup: &Backup| {
        !is_own(backup)
            && chosen.manifest.taken_with.iter().any(|name| name == backup.manifest.name())
    };
    let partner = backups.iter().rfind(|backup| is_partner(backup) && is_restored(backup))?;
    backups.iter().find(|backup| is_own(backup) && backup.is_taken_with(partner))
}

/// The backups that were taken with `backup`, including itself, unless one is gone or the group has ended.
/// A member without any backup is left out.
fn standing_group<'a>(backup: &Backup, histories: &Histories<'a>) -> Option<Vec<&'a Backup>> {
    let mut members = Vec::new();
    for history in backup.manifest.taken_with.iter().filter_map(|name| histories.get(name.as_str()))
    {
        let index = history.iter().rposition(|member| member.is_taken_with(backup))?;
        let member = history[index];
        if history[index + 1..].iter().any(|later| has_left(member, later, backup.manifest.name()))
        {
            return None;
        }
        members.push(member);
    }
    Some(members)
}

/// Whether the `later` backup of a group's `member` shows that it no longer belongs with `name`.
fn has_left(member: &Backup, later: &Backup, name: &str) -> bool {
    if later.manifest.taken_with.iter().any(|other| other == name) {
        return false;
    }
    let is_regrouped = !member.manifest.schedule.is_empty()
        && later.manifest.schedule == member.manifest.schedule
        && later.manifest.volume_id == member.manifest.volume_id;
    let gap_ms = later.manifest.unix_ms.saturating_sub(member.manifest.unix_ms);
    is_regrouped || (gap_ms > MAX_HOLD_MS && !later.misdated && !member.misdated)
}

fn mixed(backup: &Backup, member: &Backup) -> Error {
    let reason = format!(
        "{} was last taken together with {}, in backup {}, but that returns from backup {}; give the ids to mix them, or restore both with --before",
        backup.manifest.name(),
        member.manifest.name(),
        backup.describe(),
        member.describe()
    );
    Error::invalid("backup", reason)
}

#[cfg(test)]
mod tests;
