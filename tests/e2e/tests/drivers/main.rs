//! Block drivers that the host's kernel may lack, in kernels of their own.
#![allow(clippy::unwrap_used)]

mod instructions;
mod nbd;
mod qemu;
mod ublk;
