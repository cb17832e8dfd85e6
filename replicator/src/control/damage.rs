//! Notices that tell a volume's owner about damaged blocks.

use client::api::Notice;
use data::DataEvent;
use types::ErrorCode;

/// The notice for `event`, if it is about damage. The text has no counts, so that a steadily
/// failing disk is deduplicated to one notice in ten minutes. The counts are in the node's events
/// and metrics.
pub(super) fn notice(event: &DataEvent) -> Option<Notice> {
    let (volume, reason, message) = match event {
        DataEvent::Repaired { volume, unrepairable: 0, .. } => (
            volume,
            ErrorCode::BlocksRepaired.name(),
            "Unreadable or corrupt blocks on one replica were rewritten from another; no data was lost. \
                         If this recurs, a disk is failing: `holdfast events` names the replica",
        ),
        DataEvent::Repaired { volume, .. } => (
            volume,
            "BlocksLost",
            "Some blocks are unreadable or corrupt on every replica, and reading them returns an I/O error. \
             Restore the files that cannot be read from a backup",
        ),
        DataEvent::ReplicasDiffer { volume, .. } => (
            volume,
            "ReplicasDiffer",
            "The replicas differ in some blocks, and no checksum identifies the correct one. Have the application check its data",
        ),
        _ => return None,
    };
    let (volume_id, reason, message) = (volume.to_string(), reason.into(), message.into());
    Some(Notice { volume_id, reason, message, warning: true, ..Notice::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_loss_is_not_reported_as_a_repair_and_repairs_share_one_notice() {
        let (volume, replica) = Default::default();
        let of = |repaired, unrepairable| {
            notice(&DataEvent::Repaired { volume, replica, repaired, unrepairable })
        };
        assert_eq!(of(1, 0), of(7, 0));
        let reasons = [of(7, 0), of(7, 1)].map(|notice| notice.unwrap_or_default().reason);
        assert_eq!(reasons, ["BlocksRepaired", "BlocksLost"]);
    }
}
