//! The `holdfast` program. The commands are in the library, which `holdfast-bench` shares.
#![forbid(unsafe_code)]

use std::process::ExitCode;

#[tokio::main]
async fn main() -> ExitCode {
    cli::report(cli::command::run()).await
}
