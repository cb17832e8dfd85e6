//! Describes the backups of a cluster for `status` and the web UI.

use crate::observation::{Observation, period};

/// One sentence each about the volumes with a backup, with a misdated or an overdue one, and with none.
#[must_use]
pub fn describe_backups(seen: &Observation) -> Vec<String> {
    let Some(backups) = &seen.cluster.backups else { return Vec::new() };
    let list = |title: &str, names: &[String], count: u64| {
        let more = match count.saturating_sub(names.len() as u64) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        (count > 0).then(|| format!("{title}: {}{more}", names.join(", ")))
    };
    let age = period(seen.unix_ms.saturating_sub(backups.oldest_unix_ms));
    let count = backups.backed_up_count;
    let all = count + backups.restored_count + backups.missing_count;
    let mut lines = Vec::new();
    if count > 0 {
        let mut line = format!("backed up: {count} of {all} volumes");
        if !backups.oldest.is_empty() {
            line += &format!("; least recently {}, {age} ago", backups.oldest);
        }
        lines.push(line);
    }
    let misdated = "BACKUP OF UNKNOWN AGE (it is dated in the future; check the clocks)";
    lines.extend(list(misdated, &backups.misdated, backups.misdated_count));
    let overdue = "BACKUP OVERDUE (see `kubectl get backupschedules`)";
    lines.extend(list(overdue, &backups.overdue, backups.overdue_count));
    let restored = "restored from a backup, and not backed up since";
    lines.extend(list(restored, &backups.restored, backups.restored_count));
    lines.extend(list("no backup", &backups.missing, backups.missing_count));
    lines
}
