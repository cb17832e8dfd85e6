use crate::{FrontendBudget, RebuildBudget, credit};
use types::{Instant, VolumeId};

const MIB: u64 = 1 << 20;

/// Lets the volumes take 256 KiB in turn until none may.
fn fill(budget: &mut FrontendBudget, volumes: &mut [u64]) {
    for index in (0..volumes.len()).cycle().take(100_000) {
        if budget.admits(volumes[index]) {
            budget.update(volumes[index], volumes[index] + MIB / 4);
            volumes[index] += MIB / 4;
        }
    }
}

#[test]
fn busy_volumes_stay_within_the_budget() {
    for count in [1, 10, 50] {
        let mut volumes = vec![0; count];
        fill(&mut FrontendBudget::new(48 * MIB), &mut volumes);
        assert!((24 * MIB..=48 * MIB).contains(&volumes.iter().sum()), "{volumes:?}");
    }
}

#[test]
fn paused_volumes_leave_a_share_for_a_healthy_one() {
    let mut budget = FrontendBudget::new(48 * MIB);
    let mut volumes = [0; 8];
    volumes.chunks_mut(1).for_each(|volume| fill(&mut budget, volume));
    assert_eq!(volumes[7], 3 * MIB);
    assert!(volumes.iter().sum::<u64>() < 72 * MIB);
}

#[test]
fn busy_peers_share_the_credit() {
    assert_eq!([1, 4, 100].map(|peers| credit(32 * MIB, peers, true) / MIB), [32, 8, 1]);
    assert_eq!(credit(32 * MIB, 0, false), 8 * MIB);
}

#[test]
fn resyncs_share_one_window_that_follows_their_rate() {
    for (volumes, mib_per_second, expected) in
        [(1, 1000, 16 * MIB), (8, 1000, 2 * MIB), (2, 40, 2 * MIB), (2, 5, MIB / 2)]
    {
        let mut budget = RebuildBudget::new(16 * MIB);
        let mut window = 0;
        for ms in 0..5000 {
            let volume = VolumeId::from_bytes([(ms % volumes) as u8; 16]);
            window = budget.requested(Instant(ms * 1_000_000), volume, mib_per_second * MIB / 1000);
        }
        assert!(window.abs_diff(expected) < expected / 100, "{window} instead of {expected}");
    }
}
