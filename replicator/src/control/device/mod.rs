//! The devices by which a volume reaches the kernel or an NBD client. They know neither Raft nor attachments.
//!
//! A kernel device outlives the daemon that served it (R14): `keeper` has its descriptor kept, or the kernel keeps it
//! (`kernel_nbd`, `ublk`); `inherit` finds it again, with the `note` that says who may serve it.

mod blocking;
mod escrow;
mod host;
mod inherit;
mod keeper;
mod kernel_nbd;
mod note;
mod served;
mod ublk;

pub(super) use blocking::blocking;
pub(super) use host::Host;
pub(super) use inherit::inherit;
pub use keeper::Keeper;
pub(super) use kernel_nbd::KernelNbd;
pub(super) use note::Inherited;
pub(super) use served::{Device, Frontend};
