//! The kernel's ublk driver (linux/ublk_cmd.h): a block device whose requests a thread fetches through its io_uring.
//!
//! A [`UblkDevice`] is made, grown, recovered and deleted by commands that may wait for whoever serves its [`Queue`]: give
//! them from another thread. The device is the kernel's own: when its server dies, requests wait for the next one, and
//! those that were not answered are issued again. They wait without a bound, until somebody deletes the device.

mod abi;
mod control;
mod device;
mod queue;

pub use device::{Label, Owner, Spec, UblkDevice, find, open_control, probe};
pub use queue::{Operation, Queue, Request};
