//! Lost blocks are traced to their files in real filesystems, and discarded once they are free.

use super::fixture::{Fixture, mount};
use crate::file_search::search;
use client::api::{BlockUse, ByteSpan, LostBlocks, LostPlace};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, symlink};
use std::path::Path;
use std::time::{Duration, Instant};

const BLOCK: usize = 4096;
/// Ends a test that hangs.
const TIMEOUT: Duration = Duration::from_secs(120);

fn content(tag: u8) -> Vec<u8> {
    [b"a block to lose".as_slice(), &[tag]].concat().repeat(BLOCK / 16)
}

/// A staged volume.
struct Staged {
    node: Fixture,
    volume: String,
}

impl Staged {
    async fn new(fs_type: &str) -> Option<Self> {
        let node = Fixture::new().await?;
        let volume = node.volume(300);
        node.stage(&volume, mount(fs_type)).await.unwrap();
        Some(Self { node, volume })
    }

    /// Writes a file whose second block has the content `tag`, and returns that block's place in the volume.
    fn write(&self, name: impl AsRef<Path>, tag: u8) -> u64 {
        let path = self.node.path("stage").join(name);
        fs::write(&path, [content(0), content(tag), content(0)].concat()).unwrap();
        File::open(path).unwrap().sync_all().unwrap();
        let mut image = File::open(self.node.path(&self.volume)).unwrap();
        let wanted = content(tag);
        let mut block = [0; BLOCK];
        let mut offset = 0;
        loop {
            image.read_exact(&mut block).unwrap();
            if block[..] == wanted {
                return offset;
            }
            offset += BLOCK as u64;
        }
    }

    fn block(&self, offset: u64) -> Vec<u8> {
        let mut block = vec![0; BLOCK];
        File::open(self.node.path(&self.volume))
            .unwrap()
            .read_exact_at(&mut block, offset)
            .unwrap();
        block
    }

    async fn locate(&self, offsets: &[u64]) -> Vec<LostPlace> {
        let spans =
            offsets.iter().map(|&offset| ByteSpan { offset, bytes: BLOCK as u64 }).collect();
        let located = self.node.service.locate_lost_blocks(self.volume.parse().unwrap(), spans);
        located.await.unwrap().places
    }

    fn report_lost(&self, offsets: &[u64]) {
        let lost =
            offsets.iter().map(|&offset| LostBlocks { offset, blocks: 1, ..Default::default() });
        let mut state = self.node.fake.control.state();
        state.attachments.get_mut(&self.volume).unwrap().lost = lost.collect();
    }
}

#[tokio::test]
async fn block_is_traced_to_its_file_or_to_metadata_or_free_space() {
    for fs_type in ["ext4", "xfs"] {
        let Some(staged) = Staged::new(fs_type).await else { return };
        let stage = staged.node.path("stage");
        fs::create_dir(stage.join("db")).unwrap();
        symlink("/", stage.join("escape")).unwrap();
        nix::unistd::mkfifo(&stage.join("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let name = OsStr::from_bytes(b"db/ta\nble\xff");
        let offset = staged.write(name, 1);

        let expected = LostPlace {
            offset,
            bytes: BLOCK as u64,
            block_use: BlockUse::File.into(),
            path: b"/db/ta\nble\xff".to_vec(),
            file_offset: BLOCK as u64,
        };
        assert_eq!(staged.locate(&[offset]).await, [expected], "{fs_type}");
        assert_eq!(staged.block(offset), content(1), "{fs_type}: a used block was discarded");
        let superblock = staged.locate(&[0]).await[0].block_use();
        assert!([BlockUse::Metadata, BlockUse::Unnamed].contains(&superblock), "{fs_type}");
        let beside = staged.locate(&[0, offset]).await;
        assert_eq!(beside[1].path.is_empty(), superblock == BlockUse::Metadata, "{fs_type}");
        let late = search(&File::open(&stage).unwrap(), &[offset].into(), Instant::now()).unwrap();
        assert!(late.is_incomplete && late.places.is_empty());

        let open = File::open(stage.join(name)).unwrap();
        fs::remove_file(stage.join(name)).unwrap();
        assert_eq!(staged.locate(&[offset]).await[0].block_use(), BlockUse::Unnamed, "{fs_type}");
        drop(open);
        assert_eq!(staged.locate(&[offset]).await[0].block_use(), BlockUse::Free, "{fs_type}");
        staged.node.unstage(&staged.volume).await.unwrap();
    }
}

#[tokio::test]
async fn lost_blocks_of_replaced_files_are_discarded_without_a_request() {
    for fs_type in ["ext4", "xfs"] {
        let Some(staged) = Staged::new(fs_type).await else { return };
        let stage = staged.node.path("stage");
        let offsets = [("a", 1), ("b", 2), ("c", 3)].map(|(name, tag)| staged.write(name, tag));
        let [first, at_unstage, kept] = offsets;
        staged.report_lost(&offsets);

        staged.write("restored", 4);
        fs::rename(stage.join("restored"), stage.join("a")).unwrap();
        let begun = Instant::now();
        while staged.block(first) == content(1) {
            assert!(begun.elapsed() < TIMEOUT, "{fs_type}");
            nix::unistd::syncfs(File::open(&stage).unwrap()).unwrap();
            let scan = staged.node.service.clone().maintain_all();
            let _ = tokio::time::timeout(Duration::from_millis(300), scan).await;
        }

        fs::remove_file(stage.join("b")).unwrap();
        staged.node.unstage(&staged.volume).await.unwrap();
        assert_ne!(staged.block(at_unstage), content(2), "{fs_type}");
        assert_eq!(staged.block(kept), content(3), "{fs_type}");
    }
}
