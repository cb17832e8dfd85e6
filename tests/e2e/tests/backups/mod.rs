//! `holdfast backup` on a lab, with real S3 servers and stock restic.

mod commands;
mod faults;
mod interrupted;
mod ransomware;
mod single_files;
mod support;
