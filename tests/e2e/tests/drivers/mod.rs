//! Tests of block drivers that the host's kernel may lack. Each runs in a virtual machine.

mod instructions;
mod nbd;
mod qemu;
mod ublk;
