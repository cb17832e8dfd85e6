//! Accidents from docs/tasks/recover, repaired with its commands while PostgreSQL keeps a ledger.
//! The scenarios reinstall nodes and Kubernetes itself, so they run only on the lab, one at a time.

mod backups;
mod claims;
mod disk_errors;
mod full_filesystem;
mod one_node;
mod quorum;
mod rebuilt;
mod support;
