//! Safe interfaces to Linux: io_uring, direct I/O, loop, NBD and ublk devices, /dev/fuse, clocks
//! and process limits.
//!
//! This is the only crate with `unsafe` code. It must not interpret the data that it moves:
//! formats, protocols and policy belong in other crates.
#![allow(unsafe_code)]
#![deny(unsafe_op_in_unsafe_fn)]
#![deny(clippy::undocumented_unsafe_blocks)]

pub mod aio;
pub mod block_map;
pub mod clock;
pub mod devnode;
mod error;
pub mod fuse;
mod ioctl;
pub mod killed;
pub mod loop_backing;
pub mod loopdev;
pub mod media;
mod module;
pub mod mountinfo;
pub mod namespace;
pub mod nbd;
pub mod net;
mod netlink;
pub mod pool;
pub mod process;
pub mod queue;
pub mod reserve;
mod ring;
pub mod shared_page;
pub mod space;
pub mod superblock;
pub mod tap;
pub mod tcp_info;
pub mod ublk;
pub mod unix;
pub mod users;
mod waker;
pub mod watchdog;

pub use error::HostError;
pub use ring::{Completion, Fd, Op, Ring, Token, UblkCommand, Uring};
pub use waker::Waker;
