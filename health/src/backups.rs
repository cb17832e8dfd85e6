//! Describes the backups of a cluster for `status` and the web UI.

use crate::observation::Observation;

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
    let age = match seen.unix_ms.saturating_sub(backups.oldest_unix_ms) / 60_000 {
        minutes @ ..120 => format!("{minutes} min"),
        minutes @ ..4320 => format!("{} h", minutes / 60),
        minutes => format!("{} days", minutes / 1440),
    };
    let count = backups.backed_up_count;
    let all = count + backups.missing_count;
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
    lines.extend(list("no backup", &backups.missing, backups.missing_count));
    lines
}
