//! Measures the mover's peak memory and CPU time for a full volume, without storing that much: all but
//! the last 1,024 segments are 64 bytes long. Trees and index have their real size, and so do the buffers.
//! There are far fewer packs.
//!
//! Run `time memory DIRECTORY GIB STEP` with the steps `first`, `second` (1% has changed), `small` (41 MiB
//! have changed), `check` and `prune`.

use backup::{Depth, Error, Manifest, Repository, Source, Target};

const SEGMENTS_PER_GIB: u32 = 1024;
const SMALL_CHANGE: u32 = 41;

struct Synthetic {
    snapshot_id: String,
    segments: u32,
    /// This many segments at the end differ from each other snapshot.
    changed: u32,
}

impl Source for Synthetic {
    fn manifest(&self) -> Manifest {
        let size_bytes = u64::from(self.segments) << 20;
        Manifest { snapshot_id: self.snapshot_id.clone(), size_bytes, ..Manifest::default() }
    }

    fn changed(&self, base: &str) -> Result<Option<Vec<u32>>, Error> {
        let first = if base.is_empty() { 0 } else { self.segments - self.changed };
        Ok(Some((first..self.segments).collect()))
    }

    fn read<'a>(
        &'a self,
        segments: &'a [u32],
    ) -> Box<dyn Iterator<Item = Result<backup::Segment, Error>> + 'a> {
        Box::new(segments.iter().map(|segment| {
            let is_short = segment + SEGMENTS_PER_GIB < self.segments;
            let mut data = vec![0; if is_short { 64 } else { 1 << 20 }];
            fastrand::Rng::new().fill(&mut data);
            Ok(backup::Segment { data, lost_offsets: Vec::new() })
        }))
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, directory, gib, step] = &Vec::from_iter(std::env::args())[..] else {
        return Err("usage: memory DIRECTORY GIB STEP".into());
    };
    let segments = gib.parse::<u32>()? * SEGMENTS_PER_GIB;
    let repository = Repository::create(&Target::new(directory, &[].into())?, "key")?;
    match step.as_str() {
        "check" => drop(repository.check(Depth::Quick, &|_, _| ())?),
        "prune" => {
            repository.delete(&repository.list()?[..1]).and_then(|()| repository.prune())?;
        }
        _ => {
            let changed = if step == "small" { SMALL_CHANGE } else { segments / 100 };
            let source = Synthetic { snapshot_id: step.clone(), segments, changed };
            repository.back_up(&[&source], false, &|_, _| ())?;
        }
    }
    let status = std::fs::read_to_string("/proc/self/status")?;
    println!(
        "{step}: {}",
        status.lines().find(|line| line.starts_with("VmHWM")).unwrap_or_default()
    );
    Ok(())
}
