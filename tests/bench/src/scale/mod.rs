//! How the cost of the control plane depends on the number of volumes and nodes
//! (docs/internals/scale.md).

mod members;
mod on_lab;
mod simulated;

use anyhow::Result;
use clap::ValueEnum;
use std::path::PathBuf;

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Part {
    /// A leader among 1,000 simulated nodes with 100,000 volumes. Needs no root.
    Simulated,
    /// Create, attach and a round of the failover controller, on a lab.
    Operations,
    /// The failover of 200 volumes, on a lab.
    Failover,
}

#[derive(clap::Args)]
pub struct Arguments {
    #[arg(default_values = ["simulated", "operations", "failover"])]
    parts: Vec<Part>,
    /// The number of volumes that `operations` compares with 100.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(100..=12_000))]
    volumes: u64,
    /// Prefix of the labs' temporary directories.
    #[arg(long, default_value = "/var/lib/holdfast-scale")]
    dir: String,
    /// Directory for scale.md.
    #[arg(long, default_value = "target/bench")]
    out: PathBuf,
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(arguments: Arguments) -> Result<()> {
    let Arguments { parts, volumes, dir, out } = arguments;
    let mut tables = Vec::new();
    for part in parts {
        let table = match part {
            Part::Simulated => simulated::measure()?,
            Part::Operations => on_lab::operations(&dir, volumes).await?,
            Part::Failover => on_lab::failover(&dir).await?,
        };
        println!("{table}");
        tables.push(table);
    }
    std::fs::create_dir_all(&out)?;
    Ok(std::fs::write(out.join("scale.md"), tables.join("\n"))?)
}
