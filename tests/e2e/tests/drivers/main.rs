//! Tests of block drivers that the host's kernel may lack. Each runs in a virtual machine.
#![allow(clippy::unwrap_used)]

mod instructions;
mod nbd;
mod qemu;
mod ublk;
