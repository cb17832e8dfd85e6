//! Measures the mover's peak memory for a full volume of 1 TiB, without storing that much: all but the
//! last 1,024 segments are 64 bytes long. Trees and index have their real size, and so do the buffers.
//!
//! Run `memory DIRECTORY STEP` with the steps `first`, `second`, `check` and `prune`.

use backup::{Depth, Error, Manifest, Repository, Source, Target};

const SEGMENTS: u32 = 1 << 20;
const FULL_SIZE_FROM: u32 = SEGMENTS - 1024;

struct Synthetic(String);

impl Source for Synthetic {
    fn manifest(&self) -> Manifest {
        Manifest { snapshot_id: self.0.clone(), size_bytes: 1 << 40, ..Manifest::default() }
    }

    fn changed(&self, base: &str) -> Result<Option<Vec<u32>>, Error> {
        Ok(Some((if base.is_empty() { 0 } else { SEGMENTS / 100 * 99 }..SEGMENTS).collect()))
    }

    fn read<'a>(
        &'a self,
        segments: &'a [u32],
    ) -> Box<dyn Iterator<Item = Result<backup::Segment, Error>> + 'a> {
        Box::new(segments.iter().map(|segment| {
            let mut data = vec![0; if *segment < FULL_SIZE_FROM { 64 } else { 1 << 20 }];
            fastrand::Rng::new().fill(&mut data);
            Ok(backup::Segment { data, lost_offsets: Vec::new() })
        }))
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, directory, step] = &Vec::from_iter(std::env::args())[..] else {
        return Err("usage: memory DIRECTORY STEP".into());
    };
    let repository = Repository::create(&Target::new(directory, &[].into())?, "key")?;
    match step.as_str() {
        "check" => drop(repository.check(Depth::Quick, &|_, _| ())?),
        "prune" => {
            repository.delete(&repository.list()?[..1]).and_then(|()| repository.prune())?;
        }
        _ => drop(repository.back_up(&[&Synthetic(step.clone())], false, &|_, _| ())?),
    }
    let status = std::fs::read_to_string("/proc/self/status")?;
    println!("{step}: {}", status.lines().find(|it| it.starts_with("VmHWM")).unwrap_or_default());
    Ok(())
}
