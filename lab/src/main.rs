//! `holdfast-lab`: runs a multi-node Holdfast cluster on one machine, for demos and tests.
#![forbid(unsafe_code)]

use clap::Parser as _;
use lab::command::{self, Arguments};
use std::process::ExitCode;
use tracing_subscriber::EnvFilter;

#[tokio::main]
async fn main() -> ExitCode {
    let filter = EnvFilter::try_from_env("HOLDFAST_LOG").unwrap_or_else(|_| EnvFilter::new("warn"));
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    match command::run(Arguments::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("holdfast-lab: {error:#}");
            ExitCode::FAILURE
        }
    }
}
