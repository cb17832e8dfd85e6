//! Everyday operations. The scenarios run concurrently, each in its own namespace.

mod actors;
mod backup;
mod compare;
mod encrypted;
mod lifecycle;
mod migration;
pub mod operator;
mod placement;
mod restore;
mod snapshots;
pub mod tenant;
mod topology;
pub mod web;
mod workloads;
