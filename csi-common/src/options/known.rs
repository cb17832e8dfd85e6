//! The mount options that ext4 and XFS accept, from `fs/ext4/super.c` and `fs/xfs/xfs_super.c` in
//! Linux 5.15 to 6.18. The lists omit options that cannot apply to a filesystem that Holdfast
//! created (external journal, ext4 project quotas, stripes) and options that later kernels dropped.
//!
//! The tests of `csi-node` check the lists against the running kernel by mounting.

use crate::FsType;

/// A validator for the text after `=`, and a description of the accepted values.
type Value = (fn(&str) -> bool, &'static str);

struct Known {
    name: &'static str,
    /// Whether the option is valid without a value.
    alone: bool,
    value: Option<Value>,
}

const fn flag(name: &'static str) -> Known {
    Known { name, alone: true, value: None }
}

const fn value(name: &'static str, valid: fn(&str) -> bool, accepted: &'static str) -> Known {
    Known { name, alone: false, value: Some((valid, accepted)) }
}

const fn either(name: &'static str, valid: fn(&str) -> bool, accepted: &'static str) -> Known {
    Known { name, alone: true, value: Some((valid, accepted)) }
}

const INTEGER: &str = "an integer up to 2147483647";

/// Parses a number as the kernel does, including `0x10` and `010`.
fn number(text: &str) -> Option<u32> {
    let (digits, radix) = match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        Some(digits) => (digits, 16),
        None if text.len() > 1 && text.starts_with('0') => (text, 8),
        None => (text, 10),
    };
    let only_digits = !digits.is_empty() && digits.chars().all(|digit| digit.is_digit(radix));
    // Linux 5.15 reads most of them as signed.
    u32::from_str_radix(digits, radix).ok().filter(|n| only_digits && i32::try_from(*n).is_ok())
}

fn integer(text: &str) -> bool {
    number(text).is_some()
}

fn within(text: &str, range: core::ops::RangeInclusive<u32>) -> bool {
    number(text).is_some_and(|number| range.contains(&number))
}

/// Bytes with XFS' suffixes.
fn bytes(text: &str) -> Option<u64> {
    let (digits, shift) = match text.char_indices().next_back()? {
        (at, 'k' | 'K') => (&text[..at], 10),
        (at, 'm' | 'M') => (&text[..at], 20),
        (at, 'g' | 'G') => (&text[..at], 30),
        _ => (text, 0),
    };
    let only_digits = digits.chars().all(|digit| digit.is_ascii_digit());
    digits.parse::<u32>().ok().filter(|_| only_digits).map(|number| u64::from(number) << shift)
}

fn file_name(text: &str) -> bool {
    !text.is_empty() && !text.contains('/')
}

const EXT4: &[Known] = &[
    flag("acl"),
    either("auto_da_alloc", integer, INTEGER),
    either("barrier", integer, "0, 1"),
    flag("bh"),
    flag("block_validity"),
    flag("bsddf"),
    flag("bsdgroups"),
    value("check", |text| text == "none", "none"),
    // INT_MAX / HZ, with the largest HZ.
    value("commit", |text| within(text, 0..=2_147_483), "seconds, 0 (5 s) to 2147483"),
    value(
        "data",
        |text| matches!(text, "journal" | "ordered" | "writeback"),
        "journal, ordered, writeback",
    ),
    value("data_err", |text| matches!(text, "abort" | "ignore"), "abort, ignore"),
    value("dax", |text| matches!(text, "inode" | "never"), "inode, never"),
    flag("debug"),
    value(
        "debug_want_extra_isize",
        |text| number(text).is_some_and(|size| (4..=128).contains(&size) && size % 2 == 0),
        "an even number, 4 to 128",
    ),
    flag("delalloc"),
    flag("dioread_lock"),
    flag("dioread_nolock"),
    flag("discard"),
    value(
        "errors",
        |text| matches!(text, "continue" | "panic" | "remount-ro"),
        "continue, panic, remount-ro",
    ),
    flag("grpid"),
    value("grpjquota", file_name, "a file name"),
    flag("grpquota"),
    flag("i_version"),
    either("init_itable", integer, INTEGER),
    flag("inlinecrypt"),
    value(
        "inode_readahead_blks",
        |text| number(text).is_some_and(|n| n == 0 || n.is_power_of_two() && n <= 1 << 30),
        "0 or a power of two up to 1073741824",
    ),
    value("journal", integer, INTEGER),
    flag("journal_async_commit"),
    flag("journal_checksum"),
    value("journal_ioprio", |text| within(text, 0..=7), "0 to 7"),
    value("jqfmt", |text| matches!(text, "vfsold" | "vfsv0" | "vfsv1"), "vfsold, vfsv0, vfsv1"),
    value("max_batch_time", integer, INTEGER),
    value("max_dir_size_kb", integer, INTEGER),
    value("mb_optimize_scan", |text| within(text, 0..=1), "0, 1"),
    flag("mblk_io_submit"),
    value("min_batch_time", integer, INTEGER),
    flag("minixdf"),
    flag("no_mbcache"),
    flag("no_prefetch_block_bitmaps"),
    flag("noauto_da_alloc"),
    flag("nobarrier"),
    flag("nobh"),
    flag("noblock_validity"),
    flag("nocheck"),
    flag("nodelalloc"),
    flag("nodioread_nolock"),
    flag("nodiscard"),
    flag("nogrpid"),
    flag("noinit_itable"),
    flag("nojournal_checksum"),
    flag("noload"),
    flag("nombcache"),
    flag("nomblk_io_submit"),
    flag("noquota"),
    flag("norecovery"),
    flag("noreservation"),
    flag("nouid32"),
    flag("nowarn_on_error"),
    flag("oldalloc"),
    flag("orlov"),
    flag("prefetch_block_bitmaps"),
    flag("quota"),
    flag("reservation"),
    value("resgid", integer, INTEGER),
    value("resuid", integer, INTEGER),
    value("stripe", integer, INTEGER),
    flag("sysvgroups"),
    flag("user_xattr"),
    value("usrjquota", file_name, "a file name"),
    flag("usrquota"),
    flag("warn_on_error"),
];

const XFS: &[Known] = &[
    value(
        "allocsize",
        // The kernel takes the lowest bit that is set.
        |text| bytes(text).is_some_and(|n| (12..=30).contains(&n.trailing_zeros())),
        "4k to 1g, a power of two",
    ),
    flag("attr2"),
    flag("bsdgroups"),
    either("dax", |text| matches!(text, "always" | "inode" | "never"), "always, inode, never"),
    flag("discard"),
    flag("filestreams"),
    flag("gqnoenforce"),
    flag("gquota"),
    flag("grpid"),
    flag("grpquota"),
    flag("ikeep"),
    flag("inode32"),
    flag("inode64"),
    flag("largeio"),
    value(
        "logbsize",
        |text| {
            bytes(text)
                .is_some_and(|n| n == 0 || n.is_power_of_two() && (14..=18).contains(&n.ilog2()))
        },
        "16k, 32k, 64k, 128k, 256k",
    ),
    value("logbufs", |text| text == "0" || within(text, 2..=8), "2 to 8"),
    flag("noalign"),
    flag("noattr2"),
    flag("nodiscard"),
    flag("nogrpid"),
    flag("noikeep"),
    flag("nolargeio"),
    flag("noquota"),
    flag("norecovery"),
    // csi-node adds this when a UUID is already mounted: a clone has the UUID of its source.
    flag("nouuid"),
    flag("pqnoenforce"),
    flag("pquota"),
    flag("prjquota"),
    flag("qnoenforce"),
    flag("quota"),
    flag("swalloc"),
    flag("sysvgroups"),
    flag("uqnoenforce"),
    flag("uquota"),
    flag("usrquota"),
    flag("wsync"),
];

/// The kernel accepts the first option of each pair only together with the second.
const ONLY_WITH: &[(&str, &str)] = &[
    ("noload", "ro"),
    ("norecovery", "ro"),
    ("journal_async_commit", "data=writeback"),
    ("usrjquota", "jqfmt"),
    ("grpjquota", "jqfmt"),
];

/// Options that exclude each other.
const NEVER_WITH: &[(&str, &str)] = &[
    ("delalloc", "data=journal"),
    ("dioread_nolock", "data=journal"),
    ("usrjquota", "grpquota"),
    ("grpjquota", "usrquota"),
];

/// Returns the first of `options` that `fs_type` does not accept, and what it accepts instead.
pub(super) fn check<'a>(
    fs_type: FsType,
    options: &[&'a str],
    read_only: bool,
) -> Result<(), (&'a str, String)> {
    let all = match fs_type {
        FsType::Ext4 => EXT4,
        FsType::Xfs => XFS,
    };
    let given = |wanted: &str| {
        let named = |option: &&str| *option == wanted || name(option) == wanted;
        if wanted == "ro" { read_only } else { options.iter().any(named) }
    };
    for option in options {
        let (name, value) = match option.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (*option, None),
        };
        let Some(known) = all.iter().find(|known| known.name == name) else {
            let names: Vec<&str> = all.iter().map(|known| known.name).collect();
            let names = names.join(", ");
            let accepted =
                format!("mount(8)'s own options, like noatime, and those of {fs_type}: {names}");
            return Err((option, accepted));
        };
        let valid = match (value, known.value) {
            (None, _) => known.alone,
            (Some(value), Some((valid, _))) => valid(value),
            (Some(_), None) => false,
        };
        if !valid {
            let accepted = match known.value {
                Some((_, accepted)) => format!("{name}= with {accepted}"),
                None => format!("{name}, without a value"),
            };
            return Err((option, accepted));
        }
        let is = |wanted: &str| *option == wanted || name == wanted;
        if let Some((_, needs)) = ONLY_WITH.iter().find(|(one, needs)| is(one) && !given(needs)) {
            return Err((option, format!("{name} together with {needs}")));
        }
        if let Some((_, other)) = NEVER_WITH.iter().find(|(one, other)| is(one) && given(other)) {
            return Err((option, format!("{name} without {other}")));
        }
    }
    Ok(())
}

pub(super) fn name(option: &str) -> &str {
    option.split('=').next().unwrap_or_default()
}
