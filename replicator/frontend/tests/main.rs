//! The front-ends against real kernel devices and independent clients.
#![allow(clippy::unwrap_used)]

mod common;
mod fuse_loop;
mod nbd_clients;
mod pool_takeover;
