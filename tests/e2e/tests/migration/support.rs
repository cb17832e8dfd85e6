//! A virtual machine's disk, and the steps that KubeVirt and kubelet take to migrate the machine.

use super::ledger::Ledger;
use super::qemu::{self, Origin, Qemu, Until};
use client::api::Volume;
use e2e::{TIMEOUT, TestLab, differing_blocks, in_sync, skipped};
use lab::Lab;
use lab::kubelet::{Claim, Kubelet};
use proto::csi::volume_capability::access_mode::Mode;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Starts three nodes, or reports the test as skipped.
pub async fn cluster() -> Option<TestLab> {
    if std::env::consts::ARCH != "x86_64" || !Path::new(qemu::PROGRAM).exists() {
        let thread = std::thread::current();
        skipped(thread.name().unwrap(), "it needs qemu-system-x86 and a gcc for x86");
        return None;
    }
    let lab = e2e::lab(3).await.unwrap();
    qemu::build_guest(&lab);
    Some(lab)
}

/// A claim in a class with `migratable: "true"`, two replicas, and then `parameters`.
pub fn claim(name: &str, parameters: &[(&str, &str)]) -> Claim {
    let mut all = vec![("migratable", "true"), ("repl", "2")];
    all.extend_from_slice(parameters);
    Claim {
        name: name.into(),
        size: 64 << 20,
        fs_type: String::new(),
        parameters: all.into_iter().map(|(key, value)| (key.into(), value.into())).collect(),
        node: 1,
    }
}

/// The steps of a migration, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// The target has opened its device.
    Staged,
    /// The guest runs on the source while its memory is copied.
    Copying,
    /// The source has stopped the guest, and still has its device open for writing.
    Stopped,
    /// The target has the guest, but has not run it.
    Transferred,
    /// The guest has just been resumed on the target. Its first write races with the test.
    Resumed,
    /// The guest has written on the target. The source is still staged.
    Switched,
}

/// A raw block volume with the access mode `ReadWriteMany`.
pub struct Disk<'a> {
    lab: &'a Lab,
    pub kubelet: Kubelet,
    pub volume: proto::csi::Volume,
}

impl<'a> Disk<'a> {
    pub async fn create(lab: &'a Lab, claim: &Claim) -> Self {
        let mut kubelet = Kubelet::new(&lab.layout, lab.controller_node)
            .with_mode(Mode::MultiNodeMultiWriter)
            .with_raw_block();
        if claim.parameters.contains_key("encrypted") {
            kubelet = kubelet.with_secret(&[("passphrase", "the machine's passphrase")]);
        }
        let volume = kubelet.create_volume(claim).await.unwrap();
        Self { lab, kubelet, volume }
    }

    /// The committed state of the volume.
    pub async fn state(&self) -> Volume {
        let client = self.lab.client(3).unwrap().with_deadline(TIMEOUT);
        client.get_volume(&self.volume.volume_id).await.unwrap()
    }

    async fn publish(&self, node: u64) -> PathBuf {
        self.kubelet.mount(node, &self.volume, "", TIMEOUT).await.unwrap()
    }

    /// Boots the machine for the first time, on node 1.
    pub async fn boot(&self) -> Qemu {
        let guest = self.restart(1, 0).await;
        in_sync(self.lab, 1, &self.volume.volume_id).await.unwrap();
        guest
    }

    /// Boots the machine on `node`, where the disk must have the records up to `flushed`.
    pub async fn restart(&self, node: u64, flushed: u32) -> Qemu {
        let device = self.publish(node).await;
        Ledger::read(&device).unwrap().assert_contains(flushed);
        let guest = Qemu::start(self.lab, node, device, Origin::Boot).await;
        guest.resume().await;
        guest.verifies_ledger().await;
        guest
    }

    /// Takes a migration to the other one of nodes 1 and 2 as far as `step`. Returns the target.
    pub async fn migrate_until(&self, source: &Qemu, step: Step) -> Qemu {
        let node = if source.node == 1 { 2 } else { 1 };
        let device = self.publish(node).await;
        let target = Qemu::start(self.lab, node, device, Origin::Migration).await;
        match step {
            Step::Staged => {}
            Step::Copying => source.migrate(&target, Until::Active).await,
            Step::Stopped => source.migrate(&target, Until::PreSwitchover).await,
            Step::Transferred | Step::Resumed => {
                source.migrate(&target, Until::Completed).await;
                target.reaches("paused").await;
                if step == Step::Resumed {
                    target.resume().await;
                }
            }
            Step::Switched => {
                target.resume().await;
                source.migrate(&target, Until::Completed).await;
                target.verifies_ledger().await;
            }
        }
        target
    }

    /// Migrates the machine, and replaces `guest` with the target. Returns how long its I/O paused.
    pub async fn migrate(&self, guest: &mut Qemu) -> Duration {
        let target = self.migrate_until(guest, Step::Switched).await;
        let pause = target.pause_after(guest);
        println!("from node {} to node {}: I/O paused for {pause:.0?}", guest.node, target.node);
        self.delete_pod(guest).await;
        assert_eq!(self.state().await.attached_node, target.node);
        *guest = target;
        pause
    }

    /// Ends a QEMU process, and unstages its device.
    pub async fn delete_pod(&self, qemu: &Qemu) {
        qemu.kill().await;
        self.kubelet.unmount(qemu.node, &self.volume, TIMEOUT).await.unwrap();
    }

    /// Checks the ledger and that the replicas are identical, and shuts the machine down.
    pub async fn finish(&self, guest: &Qemu) {
        guest.verifies_ledger().await;
        guest.paused_ledger().await;
        let engine = self.lab.local_client(guest.node).unwrap();
        let replicas = self.state().await.repl;
        let differing = differing_blocks(self.lab, 3, &engine, &self.volume.volume_id, replicas);
        assert_eq!(differing.await.unwrap(), 0);
        self.delete_pod(guest).await;
    }
}

/// Runs the guest of `intruder` although `owner` has the volume. That guest must be paused by an
/// I/O error without changing the disk, and its device must not return stale records.
pub async fn assert_locked_out(intruder: &Qemu, owner: &Qemu) {
    let ledger = owner.paused_ledger().await;
    if let Ok(seen) = Ledger::read(&intruder.device) {
        assert_eq!(seen, ledger, "a stale read on node {}", intruder.node);
    }
    intruder.cancel_and_resume().await;
    intruder.reaches("io-error").await;
    assert_eq!(Ledger::read(&owner.device).unwrap(), ledger, "node {} wrote", intruder.node);
    owner.resume().await;
}
