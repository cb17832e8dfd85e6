//! The label: a GUID partition table (UEFI specification, chapter 5) with one partition of
//! Holdfast's own type. It shows other tools that the device is in use. The store takes no
//! information from it, and restores it when the pool is opened or scrubbed.

use types::{BLOCK, Buf, BufMut, PoolId, is_zeros};

use super::layout::{PARTITION_START, PROBED};

/// The partition type 686f6c64-6661-4374-b0a7-5d1e9c3f82e4.
const TYPE: [u8; 16] = guid(0x686f6c64_6661_4374_b0a7_5d1e9c3f82e4_u128.to_be_bytes());
const NAME: &str = "holdfast-pool";
const ENTRIES: usize = 128;
const ENTRY_BYTES: usize = 128;
const TABLE_BYTES: usize = ENTRIES * ENTRY_BYTES;
/// Revision 1.0 and a header size of 92 bytes. They follow the header's signature.
const REVISION: [u8; 8] = [0, 0, 1, 0, 92, 0, 0, 0];
/// The MBR partition type that stands for a GPT.
const PROTECTIVE: u8 = 0xee;
const MBR_SIGNATURE: [u8; 2] = [0x55, 0xaa];
/// Bytes at each end of the device that the label takes, with any sector size.
pub(crate) const LABEL_BYTES: usize = 24 << 10;

/// Converts a UUID to a GUID, whose first three fields are little-endian.
const fn guid(uuid: [u8; 16]) -> [u8; 16] {
    let mut guid = uuid;
    guid.swap(0, 3);
    guid.swap(1, 2);
    guid.swap(4, 5);
    guid.swap(6, 7);
    guid
}

fn put(bytes: &mut [u8], at: usize, field: &[u8]) {
    bytes[at..at + field.len()].copy_from_slice(field);
}

/// The first and the last [`LABEL_BYTES`] of a device of `size` bytes, whose logical sectors have
/// `sector` bytes (512 to 4096). The partition's GUID is the pool's id. The partition covers the
/// whole device even if the pool does not, so that no tool offers the rest as free space.
pub(crate) fn encode(pool: PoolId, size: u64, sector: usize) -> [Buf; 2] {
    let lba = |offset: u64| offset / sector as u64;
    let last = lba(size) - 1;
    let table_sectors = lba(TABLE_BYTES as u64);
    let usable = [lba(PARTITION_START), lba(size - LABEL_BYTES as u64) - 1].map(u64::to_le_bytes);
    let id = guid(*pool.as_bytes());
    let mut disk_id = id;
    disk_id[0] ^= 0xff;

    let name: Vec<u8> = NAME.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let mut table = [&TYPE[..], &id, usable.as_flattened(), &[0; 8], &name].concat();
    table.resize(TABLE_BYTES, 0);
    let shape = [ENTRIES as u32, ENTRY_BYTES as u32, crc32fast::hash(&table)].map(u32::to_le_bytes);
    let header = |own: u64, other: u64, table: u64| {
        let mut header = [
            &b"EFI PART"[..],
            &REVISION,
            &[0; 8],
            &own.to_le_bytes(),
            &other.to_le_bytes(),
            usable[0].as_slice(),
            &(last - table_sectors - 1).to_le_bytes(),
            &disk_id,
            &table.to_le_bytes(),
            shape.as_flattened(),
        ]
        .concat();
        let crc = crc32fast::hash(&header);
        put(&mut header, 16, &crc.to_le_bytes());
        header
    };

    let mut primary = BufMut::zeroed(LABEL_BYTES);
    let bytes = primary.as_mut_slice();
    // The protective MBR has one partition, from sector 1 to the end.
    put(bytes, 446, &[0, 0, 2, 0, PROTECTIVE, 0xff, 0xff, 0xff, 1, 0, 0, 0]);
    put(bytes, 458, &u32::try_from(last).unwrap_or(u32::MAX).to_le_bytes());
    put(bytes, 510, &MBR_SIGNATURE);
    put(bytes, sector, &header(1, last, 2));
    put(bytes, 2 * sector, &table);

    let mut backup = BufMut::zeroed(LABEL_BYTES);
    let bytes = backup.as_mut_slice();
    put(bytes, LABEL_BYTES - sector - TABLE_BYTES, &table);
    put(bytes, LABEL_BYTES - sector, &header(last, 1, last - table_sectors));
    [primary.freeze(), backup.freeze()]
}

/// The pool offset and the content of each block of the label, and of the zeros in which opening
/// looks for the signatures of other programs. The arguments are those of [`encode`].
pub(crate) fn blocks(pool: PoolId, size: u64, sector: usize) -> Vec<(u64, Buf)> {
    let [primary, backup] = encode(pool, size, sector);
    let mut blocks = Vec::new();
    for (start, table) in [(0, primary), (size - LABEL_BYTES as u64, backup)] {
        for at in (0..LABEL_BYTES).step_by(BLOCK as usize) {
            blocks.push((start + at as u64, table.slice(at..at + BLOCK as usize)));
        }
    }
    let zeros = Buf::zeroed(BLOCK as usize);
    for range in [LABEL_BYTES as u64..PROBED, PARTITION_START + BLOCK..PARTITION_START + PROBED] {
        for offset in range.step_by(BLOCK as usize) {
            blocks.push((offset, zeros.clone()));
        }
    }
    blocks
}

/// Whether `found` differs from `expected` in exactly one bit, which no partitioning tool does.
pub(crate) fn has_one_flipped_bit(found: &[u8], expected: &[u8]) -> bool {
    found != expected
        && found.iter().zip(expected).map(|(a, b)| (a ^ b).count_ones()).sum::<u32>() == 1
}

fn is_our_entry(sector: &[u8]) -> bool {
    sector.starts_with(&TYPE) && is_zeros(&sector[ENTRY_BYTES..])
}

/// Whether a device that begins with `start` has a pool's partition entry.
pub(crate) fn names_a_pool(start: &[u8]) -> bool {
    start.chunks_exact(512).any(is_our_entry)
}

/// Whether the MBR at the beginning of `start` has a partition other than the protective one.
pub(crate) fn has_mbr_partitions(start: &[u8]) -> bool {
    start[446..510].chunks_exact(16).any(|entry| !matches!(entry[4], 0 | PROTECTIVE))
}

/// Whether `start` holds nothing but empty partition tables and parts of a label, with or without
/// the signatures that wipefs erases. Sectors are judged one by one, because a write can be torn.
pub(crate) fn describes_no_other_data(start: &[u8]) -> bool {
    start.chunks_exact(512).enumerate().all(|(index, sector)| match index {
        // parted writes boot code even into an empty table.
        0 => {
            !has_mbr_partitions(sector)
                && (sector.ends_with(&MBR_SIGNATURE) || is_zeros(&sector[..440]))
        }
        _ => is_zeros(sector) || sector[8..16] == REVISION || is_our_entry(sector),
    })
}
