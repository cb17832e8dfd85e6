//! Runs one seed: several boots of one pool, with a simulated cut after every step.

use crate::check::{CheckOptions, check};
use crate::cut::{Choice, Cut};
use crate::growth::nearly_full;
use crate::image::{Image, Step};
use crate::mix::Mix;
use crate::model::Model;
use crate::observed::Observed;
use crate::workload::Work;
use kit::Rng;
use kit::disk::{Disk, Lie, Pending, Version, fill};
use kit::ids::{CLUSTER, POOL};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use store::{FormatOptions, OfflinePool, OpenError, PoolDisk};
use types::{BLOCK, Buf, BufMut};

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Images to sample at a crash point that has too many; see [`Cut::choices`].
    pub samples: usize,
    /// Maximum number of actions per boot.
    pub actions: u64,
    /// The number of boots. Each one starts from a power-cut image of the previous one.
    pub boots: u8,
    /// The guarantee that the disk breaks, if any.
    pub lie: Lie,
}

impl Plan {
    /// What `make test` and the command line use.
    pub const DEFAULT: Self = Self { samples: 6, actions: 400, boots: 3, lie: Lie::Honest };
}

/// The statistics and failures of a run.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// Images that were opened and compared.
    pub images: u64,
    /// Those images that come from an interrupted recovery.
    pub recoveries: u64,
    /// Those images that come from a process crash without power loss.
    pub kills: u64,
    /// Those images in which the cut has left a block of metadata unreadable.
    pub unreadable: u64,
    /// Moments at which power was cut.
    pub prefixes: u64,
    /// Moments for which every subset was tried.
    pub exhaustive: u64,
    /// Checkpoints taken during the workload.
    pub checkpoints: u64,
    /// Actions after which the pool had redirect extents.
    pub redirected: u64,
    /// Actions after which it had sparse extents.
    pub sparse: u64,
    /// Actions during which the pool grew.
    pub growths: u64,
    pub clones: u64,
    pub reverts: u64,
    /// Replicas that were seeded and then copied by differences.
    pub rebuilds: u64,
    pub copy_backs: u64,
    /// Reproduction details for each failure.
    pub losses: Vec<String>,
}

impl Tally {
    /// Adds the counts of `other`.
    pub fn add(&mut self, other: Self) {
        self.images += other.images;
        self.recoveries += other.recoveries;
        self.kills += other.kills;
        self.unreadable += other.unreadable;
        self.prefixes += other.prefixes;
        self.exhaustive += other.exhaustive;
        self.checkpoints += other.checkpoints;
        self.redirected += other.redirected;
        self.sparse += other.sparse;
        self.growths += other.growths;
        self.clones += other.clones;
        self.reverts += other.reverts;
        self.rebuilds += other.rebuilds;
        self.copy_backs += other.copy_backs;
        self.losses.extend(other.losses);
    }
}

/// The pool's size in bytes, which is the minimum.
const SIZE: u64 = 16 << 20;
/// Recovery itself is interrupted for one in this many images.
const RECUT: u64 = 40;
/// Everything is read in one of this many images.
const READ_ALL: u64 = 32;

struct Cuts {
    seed: u64,
    boot: u8,
    plan: Plan,
    /// The first block of the first extent.
    first_data: u32,
    rng: Rng,
    tally: Tally,
}

impl Cuts {
    fn how(&mut self, killed: bool) -> CheckOptions {
        let all = self.rng.one_in(READ_ALL);
        let write = (all && self.rng.one_in(2)).then(|| self.rng.bits());
        // A loss of power is a new boot of the host.
        CheckOptions { boot: self.boot + u8::from(!killed), killed, all, write }
    }

    /// Checks an image. A panic also counts as a failure.
    fn found(image: &mut Image<'_>, model: &Model, how: CheckOptions) -> Result<Observed, String> {
        catch_unwind(AssertUnwindSafe(|| check(image, model, how))).unwrap_or_else(|panic| {
            let description = panic.downcast_ref::<String>().cloned();
            let description = description.or_else(|| {
                panic.downcast_ref::<&str>().map(|description| (*description).to_owned())
            });
            Err(format!("it panicked: {}", description.unwrap_or_default()))
        })
    }

    /// Simulates power cuts, and sometimes a process crash, at this moment.
    fn at(&mut self, disk: &Disk, model: &Model) {
        if !self.tally.losses.is_empty() {
            return;
        }
        self.tally.prefixes += 1;
        let cut = Cut::new(&disk.pending, disk.data(), |block| disk.media[block as usize].clone());
        let choices = cut.choices(&mut self.rng, self.plan.samples);
        self.tally.exhaustive += u64::from(choices.len() as u64 == cut.images());
        for choice in &choices {
            let how = self.how(false);
            let image = image(disk, &cut, choice);
            if self.one(&image, model, how).is_err() {
                return self.explain(disk, &cut, choice, model, how);
            }
        }
        if self.rng.one_in(4) {
            self.kill(disk, model);
        }
        if let Some(torn) = self.pick_metadata(&disk.pending) {
            self.tear(disk, &cut, torn, model);
        }
    }

    /// Chooses a block of metadata that is being written. An unreadable block of data is lost, which
    /// the model cannot express.
    fn pick_metadata(&mut self, pending: &Pending) -> Option<u32> {
        let mut candidates = Vec::new();
        for (block, versions) in pending {
            if *block < self.first_data || versions.iter().any(is_metadata_among_groups) {
                candidates.push(*block);
            }
        }
        (!candidates.is_empty()).then(|| candidates[self.rng.index(candidates.len())])
    }

    /// Simulates a power cut that leaves the block `torn` unreadable.
    fn tear(&mut self, disk: &Disk, cut: &Cut, torn: u32, model: &Model) {
        let choice = cut.sample(&mut self.rng);
        let mut image = image(disk, cut, &choice);
        image.make_unreadable(torn);
        let how = self.how(false);
        self.tally.unreadable += 1;
        if let Err(what) = self.one(&image, model, how) {
            let Self { seed, boot, .. } = self;
            let prefix = self.tally.prefixes;
            let kept = cut.describe(&choice);
            self.tally.losses.push(format!(
                "seed {seed}, boot {boot}, prefix {prefix}, block {torn} unreadable, kept {kept}: {what}"
            ));
        }
    }

    /// Checks an image, and sometimes also interrupts its recovery.
    fn one(&mut self, image: &Image<'_>, model: &Model, how: CheckOptions) -> Result<(), String> {
        self.tally.images += 1;
        let mut opened = image.clone();
        Self::found(&mut opened, model, how)?;
        if !self.rng.one_in(RECUT) {
            return Ok(());
        }
        self.recut(image, &opened.steps, model, how, 2)
    }

    /// Cuts power after each of the `steps` that recovery performed on `image`.
    fn recut(
        &mut self,
        image: &Image<'_>,
        steps: &[Step],
        model: &Model,
        how: CheckOptions,
        depth: u32,
    ) -> Result<(), String> {
        // At most one of the images has its own recovery cut, or the cost would be cubic in the steps.
        let mut deeper = (depth > 0 && self.rng.one_in(2)).then(|| 1 + self.rng.index(steps.len()));
        for count in 1..=steps.len() {
            let mut base = image.clone();
            let pending = base.replay(steps, count);
            let cut = Cut::new(&pending, u32::MAX, |block| base.get(block).cloned());
            for choice in cut.choices(&mut self.rng, 1) {
                let mut again = base.clone();
                cut.apply(&choice, |block, content| again.put(block, content));
                self.tally.images += 1;
                self.tally.recoveries += 1;
                let mut opened = again.clone();
                let all = self.rng.one_in(READ_ALL);
                let how = CheckOptions { boot: how.boot + 1, killed: false, all, ..how };
                Self::found(&mut opened, model, how).map_err(|what| {
                    let kept = cut.describe(&choice);
                    format!("{what}; a recovery was cut after {count} steps, keeping {kept}")
                })?;
                if deeper.is_some_and(|step| count >= step) && self.rng.one_in(3) {
                    deeper = None;
                    self.recut(&again, &opened.steps, model, how, depth - 1)?;
                }
            }
        }
        Ok(())
    }

    /// Simulates a process crash. All, none or some of the submitted writes land (R12).
    fn kill(&mut self, disk: &Disk, model: &Model) {
        let mut over = BTreeMap::new();
        let odds = self.rng.below(3);
        let lands: BTreeMap<u64, bool> =
            disk.in_flight().into_iter().map(|write| (write, self.rng.below(2) < odds)).collect();
        for (block, versions) in &disk.pending {
            over.insert(*block, disk.block(*block).cloned());
            for version in versions {
                if lands.get(&version.write).is_some_and(|lands| *lands) {
                    over.insert(*block, version.content.clone());
                }
            }
        }
        let how = self.how(true);
        let mut image = Image::new(&disk.media, over);
        self.tally.images += 1;
        self.tally.kills += 1;
        if let Err(what) = Self::found(&mut image, model, how) {
            let seed = self.seed;
            let boot = self.boot;
            let prefix = self.tally.prefixes;
            self.tally
                .losses
                .push(format!("seed {seed}, boot {boot}, prefix {prefix}, process killed: {what}"));
        }
    }

    /// Minimizes the surviving sectors that cause the failure, and reports it.
    fn explain(
        &mut self,
        disk: &Disk,
        cut: &Cut,
        choice: &Choice,
        model: &Model,
        how: CheckOptions,
    ) {
        let how = CheckOptions { all: true, ..how };
        let fails = |choice: &Choice| Self::found(&mut image(disk, cut, choice), model, how);
        let fewest = cut.shrink(choice, |choice| fails(choice).is_err());
        let what = fails(&fewest)
            .err()
            .unwrap_or_else(|| "it fails only if recovery is interrupted".to_owned());
        let seed = self.seed;
        let boot = self.boot;
        let prefix = self.tally.prefixes;
        let kept = cut.describe(&fewest);
        let sectors = Cut::kept(&fewest);
        self.tally.losses.push(format!(
            "seed {seed}, boot {boot}, prefix {prefix}, {sectors} sectors kept {kept}: {what}"
        ));
    }
}

/// Whether this is a checksum page or a superblock, which are also stored after the first extent.
fn is_metadata_among_groups(version: &Version) -> bool {
    let bytes = version.content.as_ref().map_or(&[][..], Buf::as_slice);
    bytes.starts_with(b"HFC2") || bytes.starts_with(b"HOLDFAST")
}

/// The first block of the first extent of a new pool, whose extents end just before superblock C.
fn first_data(disk: &Disk, extent_size: u64) -> Result<u32, OpenError> {
    let mut image = Image::new(&disk.media, BTreeMap::new());
    let capacity = OfflinePool::open(&mut image)?.summary().capacity;
    let last_superblock = disk.media.iter().rposition(|block| {
        block.as_ref().is_some_and(|block| block.as_slice().starts_with(b"HOLDFAST"))
    });
    let end = last_superblock.ok_or(OpenError::SuperblocksCorrupt)? as u64 * BLOCK;
    Ok(((end - end % extent_size - capacity) / BLOCK) as u32)
}

fn image<'a>(disk: &'a Disk, cut: &Cut, choice: &Choice) -> Image<'a> {
    let mut over = BTreeMap::new();
    cut.apply(choice, |block, content| {
        over.insert(block, content);
    });
    Image::new(&disk.media, over)
}

/// The disk during recovery. Each of its operations is a crash point too.
struct Recovering<'a, 'b> {
    disk: &'a mut Disk,
    model: &'a Model,
    cuts: &'b mut Cuts,
}

impl PoolDisk for Recovering<'_, '_> {
    fn size(&self) -> u64 {
        self.disk.size()
    }

    fn read_at(&mut self, offset: u64, buf: &mut BufMut) -> Result<(), i32> {
        fill(buf, offset, |block| self.disk.block(block));
        Ok(())
    }

    fn write_at(&mut self, offset: u64, data: &Buf) -> Result<(), i32> {
        self.disk.write(offset, data.len() as u64, Some(data), false);
        self.cuts.at(self.disk, self.model);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), i32> {
        self.disk.synced(self.disk.mark());
        self.cuts.at(self.disk, self.model);
        Ok(())
    }
}

/// A formatted pool.
///
/// # Panics
/// If formatting fails.
#[must_use]
pub fn formatted(extent_size: u64) -> Disk {
    let blank = vec![None; (SIZE / BLOCK) as usize];
    let mut image = Image::new(&blank, BTreeMap::new());
    let options = FormatOptions {
        cluster: CLUSTER,
        pool: POOL,
        secret: Default::default(),
        extent_size,
        force: false,
    };
    if let Err(error) = store::format(&mut image, &options) {
        panic!("{error}");
    }
    Disk::of(image.flatten(), Lie::Honest)
}

/// Runs a seed.
#[must_use]
pub fn run(seed: u64, plan: Plan) -> Tally {
    let mut rng = Rng::from_seed(seed);
    let extent_size = [64 << 10, 256 << 10, 1 << 20][rng.index(3)];
    let mix = Mix {
        // A disk that cannot zero cannot lie about it.
        no_zero: rng.one_in(2) && plan.lie != Lie::Zeroing,
        bias: rng.below(5).max(match seed % 8 {
            0 => 5,
            2 | 5 => 6,
            _ => 0,
        }),
        max_completions: 1 + rng.below(6),
        grows: seed % 3 == 1,
        copies_back: seed % 4 != 3,
        redundant: seed % 5 != 3,
        is_write_through: seed % 7 == 6,
    };
    let tally = Tally::default();
    let empty = formatted(extent_size);
    let first_data = match first_data(&empty, extent_size) {
        Ok(block) => block,
        Err(error) => return Tally { losses: vec![format!("seed {seed}: {error}")], ..tally },
    };
    let mut cuts = Cuts { seed, boot: 1, plan, first_data, rng: rng.fork(), tally };
    let mut media = match if mix.grows { nearly_full(empty) } else { Ok(empty.media) } {
        Ok(media) => media,
        Err(what) => return Tally { losses: vec![format!("seed {seed}: {what}")], ..cuts.tally },
    };
    let mut model = Model::default();
    while cuts.boot <= plan.boots {
        let mut disk = Disk::of(media, plan.lie);
        let boot = cuts.boot;
        let mut recovering = Recovering { disk: &mut disk, model: &model, cuts: &mut cuts };
        let store = match store::open(&mut recovering, &Work::options(boot)) {
            Ok(store) => store,
            Err(error) => {
                cuts.tally.losses.push(format!("seed {seed}, boot {boot}: {error}"));
                return cuts.tally;
            }
        };
        let mut work = Work::new(disk, store, model, rng.fork(), mix);
        let actions = plan.actions / 4 + work.rng.below(plan.actions * 3 / 4);
        // Rotations and rebuilds take many steps each.
        let actions = if mix.bias == 6 { actions / 2 } else { actions };
        for action in 0..actions {
            let before = work.stats();
            work.act(&mut |disk, model| cuts.at(disk, model));
            cuts.tally.growths += u64::from(work.stats().size > before.size);
            cuts.tally.copy_backs += work.stats().copied_back_extents - before.copied_back_extents;
            cuts.tally.redirected += u64::from(work.stats().redirect_extents > 0);
            cuts.tally.sparse += u64::from(work.stats().sparse_extents > 0);
            if let Some(what) = work.stuck() {
                cuts.tally.losses.push(format!("seed {seed}, boot {boot}: {what}"));
            }
            if !cuts.tally.losses.is_empty() {
                return cuts.tally;
            }
            if action + 1 < actions && work.rng.one_in(150) {
                let reopened = work.restart(|disk, model| {
                    let mut recovering = Recovering { disk, model, cuts: &mut cuts };
                    store::open(&mut recovering, &Work::options(boot))
                });
                if let Err(error) = reopened {
                    cuts.tally.losses.push(format!("seed {seed}, boot {boot}, killed: {error}"));
                    return cuts.tally;
                }
            }
        }
        cuts.tally.checkpoints += work.stats().checkpoints;
        // This time keep the result of the power cut, and start the next boot from it.
        let Work { disk, model: lost, .. } = work;
        let cut = Cut::new(&disk.pending, disk.data(), |block| disk.media[block as usize].clone());
        let choice = cut.sample(&mut cuts.rng);
        let left = image(&disk, &cut, &choice);
        media = left.flatten();
        let how = CheckOptions { boot: boot + 1, killed: false, all: true, write: None };
        match Cuts::found(&mut left.clone(), &lost, how) {
            Ok(found) => {
                model = lost;
                model.adopt(&found);
            }
            Err(_) => {
                cuts.explain(&disk, &cut, &choice, &lost, how);
                return cuts.tally;
            }
        }
        cuts.boot += 1;
    }
    cuts.tally.clones =
        model.volumes.iter().filter(|volume| volume.origin != volume.n).count() as u64;
    cuts.tally.reverts = model.reverts;
    cuts.tally.rebuilds = model.rebuilds;
    cuts.tally
}
