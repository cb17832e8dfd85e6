//! Everyday operations. The scenarios run concurrently, each in its own namespace.

mod actors;
mod backup;
mod encrypted;
mod lifecycle;
mod migration;
mod operator;
mod placement;
mod restore;
mod snapshots;
mod tenant;
mod topology;
mod web;
mod workloads;
