//! fio's part: direct I/O at random places of the whole disk.

use crate::contender::Disk;
use crate::row::{Done, Row};
use anyhow::{Context as _, Result, ensure};
use lab::exec::run;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

/// Bytes of a pool's slot, unless it was made otherwise.
const SLOT: usize = 256 << 10;

/// The rows that run for a time, with fio's options.
pub const ROWS: [(Row, &str); 7] = [
    (Row::Read1, "--rw=randread --bs=4k"),
    (Row::Read32, "--rw=randread --bs=4k --iodepth=32"),
    (Row::Write32, "--rw=randwrite --bs=4k --iodepth=32"),
    (Row::Write1, "--rw=randwrite --bs=4k"),
    (Row::Commit, "--rw=randwrite --bs=4k"),
    (Row::Mixed, "--rw=randrw --rwmixread=70 --bs=4k --iodepth=32"),
    (Row::Stream, "--rw=write --bs=1m --iodepth=8"),
];

/// Writes the first `bytes` and then single blocks, and reads both back. Never by time: then fio does not come to reading.
pub fn verify(disk: &Disk, bytes: u64) -> Result<()> {
    for work in
        ["--rw=write --bs=1m --iodepth=8", "--rw=randwrite --bs=4k --iodepth=32 --io_size=4m"]
    {
        let check = "--verify=crc32c --verify_fatal=1 --verify_state_save=0 --end_fsync=1";
        let job = fio(disk, &format!("{work} --size={bytes} {check}"))?;
        let (read, written) = (&job["read"]["io_bytes"], &job["write"]["io_bytes"]);
        ensure!(read == written && *read != 0, "fio wrote {written} bytes and verified {read}");
    }
    Ok(())
}

/// One of [`ROWS`].
pub fn timed(disk: &Disk, (row, options): (Row, &str), time: Duration) -> Result<Done> {
    let sync = match (row, disk) {
        // As a database does it. libaio would hand the sync to a worker of the kernel.
        (Row::Commit, Disk::Path(_)) => "--ioengine=psync --fdatasync=1",
        (Row::Commit, Disk::Nbd(_)) => "--fsync=1",
        _ => "",
    };
    let milliseconds = time.as_millis();
    done(&fio(disk, &format!("{options} {sync} --time_based --runtime={milliseconds}ms"))?)
}

/// Writes one block in each slot, in random order, 8 at a time; the list for fio is put into `dir`.
pub fn scattered(device: &Path, size: u64, dir: &Path) -> Result<Done> {
    let mut slots: Vec<u64> = (0..size).step_by(SLOT).collect();
    fastrand::shuffle(&mut slots);
    let name = device.display();
    let mut list = format!("fio version 2 iolog\n{name} add\n{name} open\n");
    for slot in slots {
        let within = fastrand::u64(0..SLOT as u64 / 4096) * 4096;
        list += &format!("{name} write {} 4096\n", slot + within);
    }
    let file = dir.join("iolog");
    std::fs::write(&file, list)?;
    done(&fio(&Disk::Path(device.into()), &format!("--iodepth=8 --read_iolog={}", file.display()))?)
}

fn fio(disk: &Disk, options: &str) -> Result<Value> {
    let target = match disk {
        Disk::Path(path) => format!("--ioengine=libaio --direct=1 --filename={}", path.display()),
        Disk::Nbd(uri) => format!("--ioengine=nbd --uri={uri}"),
    };
    let words =
        format!("--output-format=json --name=bench --thread --randrepeat=0 {target} {options}");
    let said = run("fio", &words.split_whitespace().collect::<Vec<_>>())?;
    // Its NBD engine greets first.
    let json = said.find('{').with_context(|| format!("fio said: {said}"))?;
    Ok(serde_json::from_str::<Value>(&said[json..])?["jobs"][0].take())
}

fn done(job: &Value) -> Result<Done> {
    let (read, write) = (&job["read"], &job["write"]);
    let number = |value: &Value| value.as_f64().context("a figure is missing in fio's report");
    let percentiles = &write["clat_ns"]["percentile"];
    let percentiles = percentiles["99.000000"].as_f64().zip(percentiles["50.000000"].as_f64());
    Ok(Done {
        operations: number(&read["total_ios"])? + number(&write["total_ios"])?,
        seconds: number(&read["runtime"])?.max(number(&write["runtime"])?) / 1e3,
        tail: percentiles.map(|(p99, p50)| p99 / p50),
    })
}
