//! The accidents of docs/tasks/recover on a lab, and the runbook's way out of each.

mod disks;
mod full_filesystem;
mod interrupted;
mod lost_files;
mod nodes;
mod offline;
mod pools;
mod quorum;
mod salvage;
mod support;
mod transfer;
