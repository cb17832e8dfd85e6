//! Returns the space that a filesystem has freed to the pools, in small steps.
//!
//! The `discard` mount option is not used. It makes every deletion wait for every replica, however
//! small the range, and a range smaller than an extent is zeroed instead of being freed.

use crate::maintenance::{Job, Staged};
use core::sync::atomic::{AtomicBool, Ordering};
use core::time::Duration;
use hostio::superblock::trim;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Instant;

/// Bytes of the filesystem that one step covers.
const STEP: u64 = 1 << 30;
/// Smaller free ranges are skipped. An extent is 256 KiB by default, and the ends of a range that
/// cover only part of an extent are zeroed, not freed.
const MIN_RANGE: u64 = 1 << 20;
/// Time between passes while the pools have enough free space.
const PASS_INTERVAL: Duration = Duration::from_secs(600);
/// Time between passes while a pool is low on space.
const LOW_SPACE_PASS_INTERVAL: Duration = Duration::from_secs(15);
/// After a step, the job idles for this multiple of the step's duration. On a busy device steps are
/// slow, and therefore rare.
const IDLE_FACTOR: u32 = 9;

/// The periodic job that trims one filesystem.
#[derive(Debug)]
pub(crate) struct Trim {
    /// Where the next step begins, in bytes.
    at: u64,
    /// When the last pass ended, or when the job was created.
    ended: Instant,
    /// Whether a pool that backs a volume on this node is low on space.
    low_space: Arc<AtomicBool>,
}

impl Trim {
    pub(crate) fn new(low_space: Arc<AtomicBool>) -> Self {
        Self { at: 0, ended: Instant::now(), low_space }
    }

    /// The delay before the first step, and between checks whether the next pass is due.
    pub(crate) const POLL_INTERVAL: Duration = LOW_SPACE_PASS_INTERVAL;
}

impl Job for Trim {
    fn name(&self) -> &'static str {
        "trim"
    }

    fn run(&mut self, _: &Staged, root: &File) -> io::Result<Option<Duration>> {
        let interval = if self.low_space.load(Ordering::Relaxed) {
            LOW_SPACE_PASS_INTERVAL
        } else {
            PASS_INTERVAL
        };
        if self.at == 0 && self.ended.elapsed() < interval {
            return Ok(Some(Self::POLL_INTERVAL));
        }
        let begun = Instant::now();
        match trim(root, self.at, STEP, MIN_RANGE) {
            // This error is the only sign of the filesystem's end: the size from statvfs excludes
            // metadata.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput && self.at > 0 => {
                self.at = 0;
                self.ended = Instant::now();
                Ok(Some(Self::POLL_INTERVAL))
            }
            trimmed => {
                trimmed?;
                self.at += STEP;
                Ok(Some(begun.elapsed() * IDLE_FACTOR))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::tests::fixture::{Fixture, MIB, mount};
    use csi_common::SyncWithin;
    use hostio::mountinfo::DeviceNumber;
    use std::os::unix::fs::MetadataExt;

    #[tokio::test]
    async fn trim_frees_deleted_data() {
        let Some(node) = Fixture::new().await else { return };
        for fs_type in ["ext4", "xfs"] {
            // Larger than one step, although statvfs reports less than one.
            let volume = node.volume(1050);
            node.stage(&volume, mount(fs_type)).await.unwrap();
            let stage = node.path("stage");
            let used = || {
                let file = node.fake.control.state().devices[&volume].file.clone();
                std::fs::metadata(file).unwrap().blocks() * 512
            };
            let sync = || nix::unistd::syncfs(File::open(&stage).unwrap()).unwrap();
            std::fs::write(stage.join("file"), vec![7; 100 * MIB as usize]).unwrap();
            sync();
            let full = used();
            assert!(full > 100 * MIB);
            std::fs::remove_file(stage.join("file")).unwrap();
            sync();
            let low_space = Arc::new(AtomicBool::new(false));
            let device = DeviceNumber { major: 0, minor: 0 };
            let staged = Staged {
                volume: volume.parse().unwrap(),
                device,
                point: stage.clone(),
                sync: SyncWithin::default(),
            };
            let root = File::open(&stage).unwrap();
            let mut trim = Trim::new(Arc::clone(&low_space));
            assert_eq!(trim.run(&staged, &root).unwrap(), Some(Trim::POLL_INTERVAL));
            assert!(used() + MIB > full, "no pass is due yet");
            low_space.store(true, Ordering::Relaxed);
            // XFS frees the blocks of a deleted file in the background, so this may take several
            // passes.
            let deadline = Instant::now() + Duration::from_secs(120);
            while used() + 90 * MIB >= full {
                assert!(Instant::now() < deadline, "{fs_type}: {} of {full} are left", used());
                trim.ended -= LOW_SPACE_PASS_INTERVAL;
                let delays = (0..9).map(|_| trim.run(&staged, &root).unwrap());
                let steps = delays.take_while(|delay| *delay != Some(Trim::POLL_INTERVAL)).count();
                assert_eq!(steps, 2, "{fs_type}: to the end of the device");
            }
            drop(root);
            node.unstage(&volume).await.unwrap();
        }
    }
}
