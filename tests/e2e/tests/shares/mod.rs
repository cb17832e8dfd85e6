//! Shared volumes with the kernel's NFS client, on nodes that run user-mode Linux.

mod absent_server;
mod durability;
mod faults;
mod files;
mod functions;
mod isolation;
mod memory;
mod recovery;
mod support;
