//! Reads the result of one workload from the output of fio or pgbench.

use super::plan::Kind;
use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The result of one workload on one class in one round.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Sample {
    pub per_second: f64,
    pub p50_us: f64,
    pub p99_us: f64,
}

#[derive(Deserialize)]
struct FioOutput {
    jobs: [FioJob; 1],
}

#[derive(Deserialize)]
struct FioJob {
    read: FioDirection,
    write: FioDirection,
    sync: FioSync,
}

#[derive(Deserialize)]
struct FioDirection {
    iops: f64,
    clat_ns: FioLatency,
}

#[derive(Deserialize)]
struct FioSync {
    lat_ns: FioLatency,
}

#[derive(Deserialize)]
struct FioLatency {
    #[serde(default)]
    percentile: BTreeMap<String, f64>,
}

impl Sample {
    /// Fails if the output is incomplete, or if no operation has completed.
    pub fn parse(kind: Kind, printed: &str) -> Result<Self> {
        let sample = match kind {
            Kind::Transactions => Self {
                per_second: number_after("tps = ", printed)?,
                p50_us: number_after("p50_us = ", printed)?,
                p99_us: number_after("p99_us = ", printed)?,
            },
            // The write only fills a page of the cache, so the latency is that of fdatasync.
            Kind::Commits => {
                let job = fio_job(printed)?;
                Self::of_fio(job.write.iops, &job.sync.lat_ns)?
            }
            Kind::Reads => {
                let read = fio_job(printed)?.read;
                Self::of_fio(read.iops, &read.clat_ns)?
            }
            Kind::Writes => {
                let write = fio_job(printed)?.write;
                Self::of_fio(write.iops, &write.clat_ns)?
            }
        };
        ensure!(sample.per_second > 0.0, "no operation has completed");
        Ok(sample)
    }

    fn of_fio(per_second: f64, latency: &FioLatency) -> Result<Self> {
        let p50_ns = latency.percentile.get("50.000000").context("fio reports no median")?;
        let p99_ns =
            latency.percentile.get("99.000000").context("fio reports no 99th percentile")?;
        Ok(Self { per_second, p50_us: p50_ns / 1e3, p99_us: p99_ns / 1e3 })
    }
}

fn fio_job(printed: &str) -> Result<FioJob> {
    // fio prints its notes before the JSON.
    let start = printed.find('{').context("fio has printed no JSON")?;
    let FioOutput { jobs: [job] } =
        serde_json::from_str(&printed[start..]).context("cannot decode fio's output")?;
    Ok(job)
}

fn number_after(prefix: &str, printed: &str) -> Result<f64> {
    let rest = printed.lines().find_map(|line| line.strip_prefix(prefix));
    let number = rest.and_then(|rest| rest.split(' ').next()?.parse().ok());
    number.with_context(|| format!("pgbench's output has no line {prefix:?} with a number"))
}

#[cfg(test)]
mod tests {
    use super::*;

    // As printed by pgbench 15 with `measure.sh`, and by fio 3.33.
    const PGBENCH: &str = include_str!("printed/pgbench.txt");
    const COMMITS: &str = include_str!("printed/fio-commits.json");
    const READS: &str = include_str!("printed/fio-reads.json");

    #[test]
    fn real_output_is_parsed() -> Result<()> {
        for (kind, printed, per_second, p50_us, p99_us) in [
            (Kind::Transactions, PGBENCH, 3622, 1666.0, 8724.0),
            (Kind::Commits, COMMITS, 2353, 144.384, 3325.952),
            (Kind::Writes, COMMITS, 2353, 4.32, 39.168),
            (Kind::Reads, &format!("note: about the options\n{READS}"), 104_090, 207.872, 2007.04),
        ] {
            let sample = Sample::parse(kind, printed)?;
            assert_eq!(
                (sample.per_second as u32, sample.p50_us, sample.p99_us),
                (per_second, p50_us, p99_us)
            );
        }
        Ok(())
    }

    #[test]
    fn incomplete_output_is_no_result() {
        for (kind, printed) in [
            (Kind::Transactions, &PGBENCH[..PGBENCH.len() - 15]),
            (Kind::Reads, &READS[..READS.len() / 2]),
            (Kind::Writes, READS),
        ] {
            assert!(Sample::parse(kind, printed).is_err(), "{kind:?}");
        }
    }
}
