//! `holdfast bench`: defines its options and runs `holdfast-bench`, which does the measuring.
//!
//! That program is separate because it needs io_uring and a node's block devices.

use crate::output::{Output, parse_nonzero_size};
use crate::target::TargetOptions;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

const PROGRAM: &str = "holdfast-bench";

/// The options of both `holdfast bench` and `holdfast-bench`.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct BenchArguments {
    /// Volume id, name or claim.
    pub volume: String,
    /// Size of each temporary volume.
    #[arg(long, value_parser = parse_nonzero_size, default_value = "512Mi")]
    pub size: u64,
    /// Number of times to repeat each measurement.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    pub rounds: u64,
    /// Duration of each measurement.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(10..=600_000))]
    pub milliseconds: u64,
    /// Measure the disk with a temporary file in this directory on the node.
    ///
    /// By default the disk figures come from the replicator's own timing of its pool, which covers
    /// only queue depth 1.
    #[arg(long, value_name = "DIRECTORY")]
    pub disk: Option<PathBuf>,
    /// Print the name of the node on which the benchmark must run, and exit.
    #[arg(long, hide = true)]
    pub which_node: bool,
}

impl BenchArguments {
    /// Appends the arguments that parse back to `self`.
    fn pass_to(&self, command: &mut Command) {
        let Self { volume, size, rounds, milliseconds, disk, which_node } = self;
        command.arg(format!("--size={size}")).arg(format!("--rounds={rounds}"));
        command.arg(format!("--milliseconds={milliseconds}"));
        if let Some(disk) = disk {
            command.arg("--disk").arg(disk);
        }
        command.args(which_node.then_some("--which-node")).args(["--", volume]);
    }
}

/// Replaces this process with `holdfast-bench`, found next to this executable or else on PATH.
/// Returns only if that fails.
pub(crate) fn exec(
    options: &TargetOptions,
    arguments: &BenchArguments,
    output: Output,
    tethered: bool,
) -> anyhow::Error {
    let sibling = std::env::current_exe().map(|own| own.with_file_name(PROGRAM));
    let mut command = Command::new(sibling.ok().filter(|p| p.exists()).unwrap_or(PROGRAM.into()));
    command.args(output.json.then_some("--json")).args(tethered.then_some("--tethered"));
    options.pass_to(&mut command);
    arguments.pass_to(&mut command);
    anyhow::Error::new(command.exec()).context(format!(
        "cannot run {PROGRAM}, which must be installed next to holdfast or on PATH, on the \
         volume's node"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Debug, PartialEq, Parser)]
    struct Both {
        #[command(flatten)]
        target: TargetOptions,
        #[command(flatten)]
        bench: BenchArguments,
    }

    #[test]
    fn options_are_passed_on_unchanged() {
        let line = "bench db --size 8Mi --rounds 1 --milliseconds 20 --disk . --which-node \
                    --endpoints unix:///a,unix:///b --credentials c.pem --on n2 --timeout 5";
        let given = Both::parse_from(line.split(' '));
        let mut command = Command::new(PROGRAM);
        given.target.pass_to(&mut command);
        given.bench.pass_to(&mut command);
        let passed = std::iter::once(command.get_program()).chain(command.get_args());
        assert_eq!(Both::parse_from(passed), given);
    }
}
