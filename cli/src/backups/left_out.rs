//! `holdfast backup` in a build without the feature `backup`: it says how to get the command.

use crate::connection::target::TargetOptions;
use crate::terminal::output::Output;
use anyhow::{Result, bail};
use std::ffi::OsString;
use std::process::ExitCode;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum BackupCommand {
    #[command(external_subcommand)]
    Any(Vec<OsString>),
}

pub async fn run(_: TargetOptions, _: BackupCommand, _: Output) -> Result<()> {
    bail!("`make demo` has built this program without backups; `make programs` adds them")
}

pub fn exit_status(_: &anyhow::Error) -> ExitCode {
    ExitCode::FAILURE
}
