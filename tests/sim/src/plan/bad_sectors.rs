//! The scenarios of [`super::Theme::BadSectors`]: a bad block, and one ordinary event.

use super::{Fault, Kind, Target};
use crate::clock::{MS, SEC, Time};
use crate::rng::Rng;

/// Adds a scenario that starts at `at`, and returns its duration.
pub(super) fn scenario(at: Time, rng: &mut Rng, faults: &mut Vec<Fault>) -> Time {
    let pick = rng.bits();
    let unreadable = Kind::ReadError { node: 0, pick };
    let damage = if rng.chance(60) { unreadable } else { Kind::Rot { node: 0, pick } };
    let mut add = |delay, lasts, kind, target| {
        faults.push(Fault { at: at + delay, lasts, kind, target, when: None });
    };
    match rng.below(6) {
        // One replica has bad blocks, and the other leaves, often for long enough to be replaced.
        0..2 => {
            let away = rng.between(12, 30) * SEC;
            add(0, away, unreadable, Some(Target::AttachedNode));
            add(MS, away, Kind::Power { node: 0 }, Some(Target::Member));
            away
        }
        // The blocks go bad while the other replica is away.
        2 => {
            let away = rng.between(8, 30) * SEC;
            add(0, away, Kind::Power { node: 0 }, Some(Target::Member));
            add(rng.below(4 * SEC), away, damage, Some(Target::Survivor));
            away
        }
        // The power cut takes the checksums of the bad blocks.
        3..5 => {
            add(0, 5 * SEC, unreadable, Some(Target::Survivor));
            add(MS, rng.between(20, 2_500) * MS, Kind::PowerAll, None);
            5 * SEC
        }
        // The blocks stay unnoticed until the operator moves or removes a replica.
        _ => {
            add(0, SEC, unreadable, Some(Target::Member));
            SEC
        }
    }
}
