//! A pool without [`PoolFeature::RedundantJournal`], as it is until an upgrade is finalized.

use kit::Rng;
use store::OpenError;

use super::*;
use crate::node::DiskOp;

/// The pool offset of the newest log block.
fn last_log_block(node: &Node) -> u64 {
    let lsn = |at: &u64| u64::from_le_bytes(node.disk.bytes(at + 16, 8).try_into().unwrap());
    node.disk.find(b"HFLG").into_iter().max_by_key(lsn).unwrap()
}

#[test]
fn a_log_block_that_a_power_cut_leaves_unreadable_costs_nothing() {
    for features in [&[][..], &[ENABLE]] {
        let mut node = used(features);
        let replicas = Restarted::on(node.disk.copy()).unwrap().replicas;
        node.step(Input::Admin { op: 1, admin: Admin::DeleteReplica { replica: replica(2) } });
        let DiskOp::Write { offset, data, .. } = node.hold().op else { panic!("no log write") };
        let mut disk = node.disk;
        disk.blocks.submit(offset, BLOCK, Some(&data.slice(0..BLOCK as usize)));
        disk.blocks.power_loss_during((offset / BLOCK) as u32, &mut Rng::from_seed(1), 0);

        let mut restarted = Restarted::on(disk).unwrap();
        let events = restarted.node.take_events();
        assert_eq!(events.contains(&Event::LogEndUnreadable), features.is_empty());
        restarted.assert_intact(&replicas, "torn");
        assert!(restarted.node.disk.blocks.unreadable.is_empty(), "the sector was rewritten");
    }
}

#[test]
fn only_the_active_checkpoint_and_the_used_log_are_needed() {
    let node = used(&[]);
    let last = last_log_block(&node);
    let mut refused = Vec::new();
    for block in metadata(&node) {
        let mut disk = node.disk.copy();
        disk.make_unreadable(block);
        match Restarted::on(disk) {
            Ok(mut restarted) if restarted.node.events.contains(&Event::LogEndUnreadable) => {
                let is_unused = block > last;
                assert_eq!(restarted.cost() == Cost::default(), is_unused, "{block}");
                assert!(block.abs_diff(last) <= BLOCK, "{block}");
            }
            Ok(mut restarted) => assert_eq!(restarted.cost(), Cost::default(), "{block}"),
            Err(OpenError::MetadataUnreadable { offset, .. }) => refused.push(offset),
            Err(error) => panic!("{block}: {error}"),
        }
    }
    assert!(node.disk.find(b"HFCHECKP").contains(&refused[0]));
    assert!(refused.iter().all(|block| *block < last && !is_blank(&node, *block)), "{refused:?}");
}

#[test]
fn a_brief_outage_does_not_cut_the_log() {
    let node = used(&[]);
    let replicas = Restarted::on(node.disk.copy()).unwrap().replicas;
    let mut opened = 0;
    for reads in 1..80 {
        let mut disk = node.disk.copy();
        disk.plan_outage(last_log_block(&node), reads);
        if let Ok(mut restarted) = Restarted::on(disk) {
            restarted.assert_intact(&replicas, &format!("{reads} reads fail"));
            opened += 1;
        }
    }
    assert!((64..79).contains(&opened), "{opened}");
}
