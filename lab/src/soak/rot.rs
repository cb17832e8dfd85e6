//! Bit rot: changes data in the files behind a node's disks, without the node's knowledge.

use crate::cluster::Lab;
use crate::disk::find_in_file;
use anyhow::{Context as _, Result, ensure};
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

/// What the damaged bytes become, and where they are in their block.
const DAMAGE: [u8; 3] = [0xa5, 0x5a, 0xa5];
const DAMAGE_OFFSET: u64 = 100;

/// Damages each block on the disks of `node` that begins with `stamp` in little-endian order. The
/// data must have been flushed, because the disks' caches are not searched.
pub(super) fn damage(lab: &Lab, node: u64, stamp: u64) -> Result<()> {
    let mut blocks = 0;
    for disk in lab.disks(node) {
        let path = lab.layout.pool_file(disk);
        blocks += damage_file(&path, stamp).with_context(|| path.display().to_string())?;
    }
    ensure!(blocks > 0, "the disks of node {node} have no block with the stamp {stamp:#x}");
    Ok(())
}

/// Returns the number of damaged blocks.
fn damage_file(path: &Path, stamp: u64) -> Result<u64> {
    let file = OpenOptions::new().write(true).open(path)?;
    let offsets = find_in_file(path, &stamp.to_le_bytes())?;
    for offset in &offsets {
        file.write_all_at(&DAMAGE, offset + DAMAGE_OFFSET)?;
    }
    Ok(offsets.len() as u64)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use types::BLOCK;

    const READ_BYTES: usize = 1 << 20;

    #[test]
    fn only_blocks_that_begin_with_the_stamp_are_damaged() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut bytes = vec![0; READ_BYTES + 2 * BLOCK as usize];
        let hit = READ_BYTES + BLOCK as usize;
        bytes[hit] = 7;
        bytes[512] = 7;
        std::fs::write(&file, &bytes).unwrap();
        assert_eq!(damage_file(file.path(), 7).unwrap(), 1);
        bytes[hit + 100..hit + 103].copy_from_slice(&DAMAGE);
        assert!(std::fs::read(&file).unwrap() == bytes);
    }
}
