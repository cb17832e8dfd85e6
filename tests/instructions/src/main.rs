//! Counts the instructions that a whole machine runs for each request to a replicated block device
//! (docs/reference/performance.md#instructions-per-request).
//!
//! The same program runs on both sides of an emulator. On the host, it boots one [`machine`] for each
//! system and kind of disk. Inside, it is the [`load`], and reads a clock that counts instructions.
//! A count must never be presented as a speed.
#![forbid(unsafe_code)]

mod case;
mod counts;
mod error;
mod load;
mod machine;
mod round;
mod table;

use case::{Case, Disk, System, Workload};
use clap::{Parser, Subcommand, ValueEnum as _};
use counts::Counts;
use error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

/// The directory of this crate.
const SOURCE: &str = env!("CARGO_MANIFEST_DIR");

/// Count the instructions per request of a bare disk, DRBD and Holdfast, in an emulated machine.
#[derive(Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    /// The systems to measure, separated by commas [default: all]
    #[arg(long, value_delimiter = ',')]
    systems: Vec<System>,
    /// The disks to measure on, separated by commas [default: all]
    #[arg(long, value_delimiter = ',')]
    disks: Vec<Disk>,
    /// Directory with replicator, fd-store and holdfast of this build [default: that of this program]
    #[arg(long, env = "HOLDFAST_PROGRAMS")]
    programs: Option<PathBuf>,
    /// Directory with those programs of the last release [default: build them with scripts/baseline]
    #[arg(long, env = "HOLDFAST_BASELINE")]
    baseline: Option<PathBuf>,
    /// Fail if a count of this build is 5 % or more above that in tests/instructions/counts
    #[arg(long)]
    check: bool,
    /// Write the counts to tests/instructions/counts, and the table to docs/reference/performance.md
    #[arg(long, conflicts_with_all = ["systems", "disks", "check"])]
    record: bool,
    #[command(subcommand)]
    inside: Option<Inside>,
}

#[derive(Subcommand)]
enum Inside {
    /// Overwrite DEVICE and print the rounds. The emulated machine runs this.
    #[command(hide = true)]
    Load { device: PathBuf },
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = match &arguments.inside {
        Some(Inside::Load { device }) => load::run(device),
        None => compare(&arguments),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("instructions: {error}");
            ExitCode::FAILURE
        }
    }
}

fn compare(arguments: &Arguments) -> Result<(), Error> {
    let counts = measure(arguments)?;
    println!("{}", table::render(&counts));
    let file = Path::new(SOURCE).join("counts");
    if arguments.record {
        error::write(&file, &counts.to_string())?;
        table::write_documents(&counts)?;
    }
    if arguments.check {
        let comparison = counts.compare_with(&error::read(&file)?.parse()?)?;
        println!("{comparison}");
        comparison.check()?;
    }
    Ok(())
}

fn measure(arguments: &Arguments) -> Result<Counts, Error> {
    let this_program = std::env::current_exe().map_err(Error::io("finding this program"))?;
    let disks = chosen_or_all(&arguments.disks, Disk::value_variants());
    let mut counts = Counts::default();
    for &system in chosen_or_all(&arguments.systems, System::value_variants()) {
        let programs = programs_of(system, arguments, &this_program)?;
        eprintln!("waiting for the emulated machines that measure `{system}`");
        let started = Instant::now();
        let consoles = machine::run_all(system, disks, &this_program, &programs)?;
        eprintln!("  finished after {} s", started.elapsed().as_secs());
        for (&disk, console) in disks.iter().zip(consoles) {
            for &workload in Workload::value_variants() {
                let case = Case { disk, system, workload };
                counts.per_request.insert(case, round::median(case, &console.rounds)?);
            }
            counts.kernel = console.kernel;
        }
    }
    Ok(counts)
}

fn chosen_or_all<'a, T>(chosen: &'a [T], all: &'a [T]) -> &'a [T] {
    if chosen.is_empty() { all } else { chosen }
}

/// The programs of Holdfast that the machine needs for `system`.
fn programs_of(
    system: System,
    arguments: &Arguments,
    this_program: &Path,
) -> Result<Vec<PathBuf>, Error> {
    let directory = match system {
        System::Bare | System::Drbd | System::DrbdThin => return Ok(Vec::new()),
        System::Baseline => arguments.baseline.clone().map_or_else(machine::build_baseline, Ok)?,
        System::This => {
            arguments.programs.clone().unwrap_or_else(|| this_program.with_file_name(""))
        }
    };
    let programs = ["replicator", "fd-store", "holdfast"].map(|name| directory.join(name));
    match programs.iter().find(|program| !program.is_file()) {
        Some(missing) => Err(Error::ProgramMissing(missing.clone())),
        None => Ok(programs.into()),
    }
}
