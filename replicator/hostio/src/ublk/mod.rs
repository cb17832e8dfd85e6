//! The kernel's ublk driver (linux/ublk_cmd.h): a block device whose requests a thread fetches through its io_uring.
//!
//! The commands that create, expand, recover and delete a [`UblkDevice`] may block on the thread
//! that serves its [`Queue`], so they must not be sent from that thread. The kernel owns the
//! device. When its server dies, requests wait for the next server, and unanswered ones are
//! reissued. They wait indefinitely unless the device is deleted.

mod abi;
mod control;
mod device;
mod queue;

pub use device::{Label, Owner, Spec, UblkDevice, find, open_control, probe};
pub use queue::{Operation, Queue, Request};
