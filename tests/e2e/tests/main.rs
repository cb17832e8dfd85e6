//! End-to-end tests: real daemons on a lab. `.config/nextest.toml` says which command runs which.
#![allow(clippy::unwrap_used)]

mod backups;
mod bad_input;
mod bad_sectors;
mod catalogue;
mod csi_node;
mod csi_sanity;
mod demo;
mod detach;
mod drivers;
mod fio;
mod flow;
mod full_disk;
mod full_pool;
mod kill;
mod labs;
mod metrics;
mod migration;
mod nbd_clients;
mod operator;
mod outages;
mod reboot;
mod recovery;
mod releases;
mod replicas;
mod restart;
mod sectors;
mod security;
mod shares;
mod snapshots;
mod soak;
mod targets;
mod unsynced;
mod upgrade;
mod voters;
mod web;
