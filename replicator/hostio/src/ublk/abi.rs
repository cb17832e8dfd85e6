//! The subset of linux/ublk_cmd.h that this crate uses.

use bytemuck::{Pod, Zeroable};

/// Commands of /dev/ublk-control.
pub(super) mod command {
    use nix::{request_code_read as read, request_code_readwrite as both};

    const SIZE: usize = size_of::<super::ControlCommand>();
    pub const GET_DEV_INFO: u32 = read!(b'u', 0x02, SIZE) as u32;
    pub const ADD_DEV: u32 = both!(b'u', 0x04, SIZE) as u32;
    pub const START_DEV: u32 = both!(b'u', 0x06, SIZE) as u32;
    pub const SET_PARAMS: u32 = both!(b'u', 0x08, SIZE) as u32;
    pub const START_USER_RECOVERY: u32 = both!(b'u', 0x10, SIZE) as u32;
    pub const END_USER_RECOVERY: u32 = both!(b'u', 0x11, SIZE) as u32;
    pub const GET_FEATURES: u32 = read!(b'u', 0x13, SIZE) as u32;
    pub const DEL_DEV_ASYNC: u32 = read!(b'u', 0x14, SIZE) as u32;
    pub const UPDATE_SIZE: u32 = both!(b'u', 0x15, SIZE) as u32;
}

pub(super) mod feature {
    pub const USER_RECOVERY: u64 = 1 << 3;
    pub const USER_RECOVERY_REISSUE: u64 = 1 << 4;
    pub const CMD_IOCTL_ENCODE: u64 = 1 << 6;
    pub const USER_COPY: u64 = 1 << 7;
    pub const UPDATE_SIZE: u64 = 1 << 10;
    pub const NO_AUTO_PART_SCAN: u64 = 1 << 18;
}

/// In [`IoDescriptor::op_flags`].
pub(super) mod op {
    pub const MASK: u32 = 0xff;
    pub const READ: u32 = 0;
    pub const WRITE: u32 = 1;
    pub const FLUSH: u32 = 2;
    pub const DISCARD: u32 = 3;
    pub const WRITE_ZEROES: u32 = 5;
    pub const FUA: u32 = 1 << 13;
    pub const NOUNMAP: u32 = 1 << 15;
}

pub(super) const FETCH_REQ: u32 =
    nix::request_code_readwrite!(b'u', 0x20, size_of::<IoCommand>()) as u32;
pub(super) const COMMIT_AND_FETCH_REQ: u32 =
    nix::request_code_readwrite!(b'u', 0x21, size_of::<IoCommand>()) as u32;

/// A device number that means "none" or "any free device".
pub(super) const NO_DEVICE: u32 = u32::MAX;
pub(super) const NO_QUEUE: u16 = u16::MAX;
pub(super) const ATTR_VOLATILE_CACHE: u32 = 1 << 2;
pub(super) const ATTR_FUA: u32 = 1 << 3;
pub(super) const PARAM_TYPE_BASIC: u32 = 1 << 0;
pub(super) const PARAM_TYPE_DISCARD: u32 = 1 << 1;
/// The payload of a request of queue 0 is at `IO_BUF_OFFSET + (tag << TAG_SHIFT)` of the character device.
pub(super) const IO_BUF_OFFSET: i64 = 0x8000_0000;
pub(super) const TAG_SHIFT: u32 = 25;

/// `struct ublksrv_ctrl_cmd`.
#[derive(Clone, Copy, Default, Pod, Zeroable)]
#[repr(C)]
pub(super) struct ControlCommand {
    pub dev_id: u32,
    pub queue_id: u16,
    pub len: u16,
    pub addr: u64,
    pub data: u64,
    pub unused: u64,
}

/// `struct ublksrv_ctrl_dev_info`.
#[derive(Clone, Copy, Debug, Default, Pod, Zeroable)]
#[repr(C)]
pub(super) struct DeviceInfo {
    pub nr_hw_queues: u16,
    pub queue_depth: u16,
    pub state: u16,
    pub pad0: u16,
    pub max_io_buf_bytes: u32,
    pub dev_id: u32,
    pub ublksrv_pid: i32,
    pub pad1: u32,
    pub flags: u64,
    pub ublksrv_flags: u64,
    pub unused: [u64; 3],
}

/// `struct ublk_params`, up to and including `basic` and `discard`.
#[derive(Clone, Copy, Default, Pod, Zeroable)]
#[repr(C)]
pub(super) struct Parameters {
    pub len: u32,
    pub types: u32,
    pub attrs: u32,
    pub logical_bs_shift: u8,
    pub physical_bs_shift: u8,
    pub io_opt_shift: u8,
    pub io_min_shift: u8,
    pub max_sectors: u32,
    pub chunk_sectors: u32,
    pub dev_sectors: u64,
    pub virt_boundary_mask: u64,
    pub discard_alignment: u32,
    pub discard_granularity: u32,
    pub max_discard_sectors: u32,
    pub max_write_zeroes_sectors: u32,
    pub max_discard_segments: u16,
    pub unused: [u16; 3],
}

/// `struct ublksrv_io_desc`.
#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
pub(super) struct IoDescriptor {
    pub op_flags: u32,
    pub nr_sectors: u32,
    pub start_sector: u64,
    pub addr: u64,
}

/// `struct ublksrv_io_cmd`.
#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
pub(super) struct IoCommand {
    pub q_id: u16,
    pub tag: u16,
    pub result: i32,
    pub addr: u64,
}

const _: () = assert!(size_of::<ControlCommand>() == 32 && size_of::<DeviceInfo>() == 64);
const _: () = assert!(size_of::<IoDescriptor>() == 24 && size_of::<IoCommand>() == 16);
const _: () = assert!(core::mem::offset_of!(Parameters, discard_alignment) == 40);
