//! Recognizes existing data on a device, so that it is not formatted or opened by accident.

const RAID_MAGIC: &[u8] = &[0xfc, 0x4e, 0x2b, 0xa9];
const RAID: &str = "a Linux RAID member";

/// (offset, magic, name), from the headers of the respective projects (`blkid` knows the same).
const SIGNATURES: &[(usize, &[u8], &str)] = &[
    (0, b"XFSB", "an xfs filesystem"),
    (1080, &[0x53, 0xef], "an ext2, ext3 or ext4 filesystem"),
    (512, b"LABELONE", "an LVM physical volume"),
    (0x10040, b"_BHRfS_M", "a btrfs filesystem"),
    (0, b"LUKS\xba\xbe", "a LUKS volume"),
    (1024, &[0x10, 0x20, 0xf5, 0xf2], "an f2fs filesystem"),
    (4096, RAID_MAGIC, RAID),
    (0, RAID_MAGIC, RAID),
    (4086, b"SWAPSPACE2", "swap space"),
    (0, b"bluestore block device", "a Ceph OSD"),
    (3, b"NTFS    ", "an NTFS filesystem"),
    (3, b"EXFAT   ", "an exFAT filesystem"),
    (54, b"FAT1", "a FAT filesystem"),
    (82, b"FAT32   ", "a FAT filesystem"),
    (4120, &[0xc6, 0x85, 0x73, 0xf6], "a bcache or bcachefs device"),
    (0x8001, b"CD001", "an ISO 9660 filesystem"),
];

const TABLES: &[(usize, &[u8], &str)] = &[
    (512, b"EFI PART", "a GPT partition table"),
    (4096, b"EFI PART", "a GPT partition table"),
    (510, &[0x55, 0xaa], "a boot sector or partition table"),
];

fn find(signatures: &[(usize, &[u8], &'static str)], start: &[u8]) -> Option<&'static str> {
    let found =
        signatures.iter().find(|(at, magic, _)| start.get(*at..at + magic.len()) == Some(magic));
    found.map(|(.., name)| *name)
}

/// Names the known content, other than a partition table, of a device that begins with `start`.
pub(crate) fn content(start: &[u8]) -> Option<&'static str> {
    find(SIGNATURES, start)
}

/// Names content that has its only signature in `end`, the last blocks of a device.
pub(crate) fn at_end(end: &[u8]) -> Option<&'static str> {
    end.chunks(types::BLOCK as usize).any(|block| block.starts_with(RAID_MAGIC)).then_some(RAID)
}

/// Describes the content of a device that begins with `start`. Returns `None` if `start` is all
/// zeros.
pub(crate) fn recognise(start: &[u8]) -> Option<String> {
    let unknown = (!types::is_zeros(start)).then_some("unknown data");
    content(start).or(find(TABLES, start)).or(unknown).map(str::to_owned)
}
