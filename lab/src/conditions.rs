//! The commands `link`, `filter` and `disk`, which set the conditions of a running lab.

use crate::cluster::Lab;
use crate::disk::{self, BadSector, Mode, Profile};
use crate::layout::DiskId;
use crate::net::{Filter, Link};
use anyhow::{Result, ensure};
use std::time::Duration;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LinkArguments {
    /// Node numbers, such as 1,2,3.
    #[arg(required = true, value_delimiter = ',')]
    nodes: Vec<u64>,
    /// Rate in each direction, in Mbit/s.
    #[arg(long)]
    mbit: Option<u32>,
    /// Delay of the frames that each node sends. A round trip takes the sum of both nodes' delays.
    #[arg(long, default_value = "0", value_parser = milliseconds)]
    delay_ms: Duration,
}

impl LinkArguments {
    pub(crate) fn apply(&self, lab: &Lab) -> Result<()> {
        self.nodes.iter().try_for_each(|node| lab.check_node(*node))?;
        let link = Link { mbit: self.mbit, delay: self.delay_ms };
        self.nodes.iter().try_for_each(|node| lab.set_link(*node, link))
    }
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct FilterArguments {
    /// Node number.
    node: u64,
    /// Affect only the frames to and from this other node.
    #[arg(long)]
    peer: Option<u64>,
    /// Drop this share of the frames at random, 0 to 100.
    #[arg(long, default_value_t = 0.0)]
    loss_percent: f64,
    /// Drop IP packets of more bytes than this. The nodes send up to 1500.
    #[arg(long)]
    mtu: Option<u16>,
}

impl FilterArguments {
    pub(crate) fn apply(&self, lab: &Lab) -> Result<()> {
        let filter = Filter { loss_percent: self.loss_percent, mtu: self.mtu };
        lab.set_filter(self.node, self.peer, filter)
    }
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum ProfileName {
    Instant,
    Nvme,
    SataSsd,
    HardDisk,
    WornSsd,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DiskArguments {
    /// Node numbers, such as 1,2,3.
    #[arg(required = true, value_delimiter = ',')]
    nodes: Vec<u64>,
    /// Which disk of each node, counted from 1.
    #[arg(long, default_value_t = 1)]
    number: u64,
    /// Whether requests succeed, fail or wait.
    #[arg(long)]
    mode: Option<Mode>,
    /// Behave like this kind of disk. The options below change single values.
    #[arg(long)]
    profile: Option<ProfileName>,
    /// Time added to each request.
    #[arg(long, value_parser = milliseconds)]
    latency_ms: Option<Duration>,
    /// Time of a jump of more than 2 MiB.
    #[arg(long, value_parser = milliseconds)]
    seek_ms: Option<Duration>,
    /// Time of a flush after a write.
    #[arg(long, value_parser = milliseconds)]
    flush_ms: Option<Duration>,
    /// Bandwidth for reads and writes together.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    mb_per_second: Option<u32>,
    /// Refuse WRITE ZEROES and discard. Linux never sends them again after a refusal.
    #[arg(long)]
    no_write_zeroes: bool,
    #[command(flatten)]
    sectors: SectorArguments,
}

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Bad sectors")]
struct SectorArguments {
    /// Make the block of 4 KiB at this byte offset of the pool's device unreadable.
    #[arg(long, value_name = "OFFSET")]
    bad_sector: Vec<u64>,
    /// Make each flushed block that begins with this text unreadable.
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    bad_sector_with: Option<String>,
    /// Whether each power cut leaves one of the blocks that it tears unreadable.
    #[arg(long)]
    torn_sector: Option<bool>,
    /// How long a read of these sectors takes to fail: 7 on a NAS disk, 20 on a desktop disk.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=600))]
    error_seconds: u64,
    /// Serve other requests while such a read is failing.
    #[arg(long)]
    no_stall: bool,
    /// Keep these sectors unreadable when they are written.
    #[arg(long)]
    incurable: bool,
}

impl SectorArguments {
    fn apply(&self, lab: &Lab, id: DiskId) -> Result<()> {
        let sector = BadSector {
            delay: Duration::from_secs(self.error_seconds),
            stalls_disk: !self.no_stall,
            curable: !self.incurable,
        };
        let mut offsets = self.bad_sector.clone();
        if let Some(text) = &self.bad_sector_with {
            let found = disk::find_blocks(&lab.layout, id, text.as_bytes())?;
            ensure!(
                !found.is_empty(),
                "--bad-sector-with: no block on the disk of node {} begins with {text:?}; flush the data first",
                id.node
            );
            offsets.extend(found);
        }
        for offset in offsets {
            disk::add_bad_sector(&lab.layout, id, offset, sector)?;
        }
        if let Some(is_unreadable) = self.torn_sector {
            disk::set_torn_sector(&lab.layout, id, is_unreadable.then_some(sector))?;
        }
        Ok(())
    }
}

impl DiskArguments {
    pub(crate) fn apply(&self, lab: &Lab) -> Result<()> {
        self.nodes.iter().try_for_each(|node| lab.check_node(*node))?;
        for &node in &self.nodes {
            let id = DiskId { node, number: self.number };
            let base = match self.profile {
                None => disk::status(&lab.layout, id)?.profile,
                Some(ProfileName::Instant) => Profile::INSTANT,
                Some(ProfileName::Nvme) => Profile::NVME,
                Some(ProfileName::SataSsd) => Profile::SATA_SSD,
                Some(ProfileName::HardDisk) => Profile::HARD_DISK,
                Some(ProfileName::WornSsd) => Profile::WORN_SSD,
            };
            let profile = Profile {
                latency: self.latency_ms.unwrap_or(base.latency),
                seek: self.seek_ms.unwrap_or(base.seek),
                flush: self.flush_ms.unwrap_or(base.flush),
                mb_per_second: self.mb_per_second.or(base.mb_per_second),
                write_zeroes: base.write_zeroes && !self.no_write_zeroes,
                ..base
            };
            disk::set_profile(&lab.layout, id, profile)?;
            self.sectors.apply(lab, id)?;
            if let Some(mode) = self.mode {
                disk::set_mode(&lab.layout, id, mode)?;
            }
            say!("{}", serde_json::to_string(&disk::status(&lab.layout, id)?)?);
        }
        Ok(())
    }
}

fn milliseconds(text: &str) -> Result<Duration, &'static str> {
    let number = text.parse::<f64>().ok().filter(|number| (0.0..=60_000.0).contains(number));
    let number = number.ok_or("give 0 to 60000 milliseconds, such as 0.15")?;
    Ok(Duration::from_secs_f64(number / 1e3))
}
