//! An in-memory directory with a volatile cache, for the Raft log. After a power cut it exhibits
//! every behavior that `replicator::meta::wal::Directory` allows.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kit::Rng;
use kit::content::SECTOR;
use replicator::meta::wal::{Directory, LogFile};

/// The content of all files by name.
pub type Files = BTreeMap<String, Vec<u8>>;

/// A file's durable content, and the appends since its last sync.
#[derive(Clone, Debug, Default)]
struct Content {
    durable: Vec<u8>,
    appended: Vec<Vec<u8>>,
}

impl Content {
    fn seen(&self) -> Vec<u8> {
        let mut bytes = self.durable.clone();
        self.appended.iter().for_each(|more| bytes.extend_from_slice(more));
        bytes
    }
}

#[derive(Clone, Debug)]
enum NameChange {
    Is(String, usize),
    Rename(String, String),
}

fn change_names(names: &mut BTreeMap<String, usize>, change: &NameChange) {
    match change {
        NameChange::Is(name, file) => drop(names.insert(name.clone(), *file)),
        NameChange::Rename(from, to) => {
            if let Some(file) = names.remove(from) {
                names.insert(to.clone(), file);
            }
        }
    }
}

/// Ways for the directory to break a guarantee that the log relies on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileLie {
    Honest,
    /// A sync of a file makes nothing durable.
    Syncs,
    /// A sync of the directory makes no name durable.
    Names,
}

/// The state of a directory at one moment: its durable content and its unsynced changes.
#[derive(Clone, Debug)]
pub struct Moment {
    files: Vec<Content>,
    durable_names: BTreeMap<String, usize>,
    names: Vec<NameChange>,
    lie: FileLie,
}

#[derive(Debug)]
struct State {
    now: Moment,
    /// The state after each operation.
    moments: Vec<Moment>,
}

/// A handle to the directory. Clones share the same state.
#[derive(Clone, Debug)]
pub struct MemoryDirectory(Arc<Mutex<State>>);

/// An open file.
#[derive(Debug)]
pub struct MemoryFile {
    directory: MemoryDirectory,
    file: usize,
}

impl Moment {
    /// A directory with these durable files.
    #[must_use]
    pub fn of(files: &Files, lie: FileLie) -> Self {
        let contents =
            files.values().map(|bytes| Content { durable: bytes.clone(), ..Content::default() });
        Self {
            files: contents.collect(),
            durable_names: files.keys().cloned().zip(0..).collect(),
            names: Vec::new(),
            lie,
        }
    }

    fn names(&self, changes: usize) -> BTreeMap<String, usize> {
        let mut names = self.durable_names.clone();
        for change in &self.names[..changes] {
            change_names(&mut names, change);
        }
        names
    }

    /// What the process sees.
    #[must_use]
    pub fn seen(&self) -> Files {
        let names = self.names(self.names.len());
        names.into_iter().map(|(name, file)| (name, self.files[file].seen())).collect()
    }

    /// The contents that a power cut may leave, or a sample of them.
    #[must_use]
    pub fn images(&self, rng: &mut Rng, samples: usize) -> Vec<Files> {
        let mut images = Vec::new();
        for changes in 0..=self.names.len() {
            let mut all = Vec::new();
            for (name, file) in self.names(changes) {
                all.push((name, self.files[file].versions(rng, samples)));
            }
            // All combinations would be too many. Each version of each file is in one image at least,
            // and the first image has only what is durable.
            for (_, versions) in &mut all {
                let turn = rng.index(versions.len());
                let rest = &mut versions[1..];
                rest.rotate_left(turn.min(rest.len()));
            }
            let most = all.iter().map(|(_, versions)| versions.len()).max().unwrap_or(1);
            for number in 0..most {
                let mut files = Files::new();
                for (name, versions) in &all {
                    files.insert(name.clone(), versions[number % versions.len()].clone());
                }
                images.push(files);
            }
        }
        images
    }
}

impl Content {
    /// The possible contents of the file after a power cut.
    fn versions(&self, rng: &mut Rng, samples: usize) -> Vec<Vec<u8>> {
        let mut versions = vec![self.durable.clone()];
        let mut before = self.durable.clone();
        for more in &self.appended {
            torn(&before, more, rng, samples, &mut versions);
            before.extend_from_slice(more);
        }
        versions
    }
}

/// Adds the possible results of an interrupted append. Each new sector either survives or reads as
/// zeros, and the file may end after any of them or within one.
fn torn(before: &[u8], more: &[u8], rng: &mut Rng, samples: usize, versions: &mut Vec<Vec<u8>>) {
    let end = before.len() + more.len();
    let first = before.len() / SECTOR;
    let sectors = end.div_ceil(SECTOR) - first;
    let image = |kept: &dyn Fn(usize) -> bool, length: usize| {
        let mut bytes = before.to_vec();
        bytes.extend_from_slice(more);
        for at in (0..sectors).filter(|at| !kept(*at)) {
            let from = ((first + at) * SECTOR).max(before.len());
            let to = ((first + at + 1) * SECTOR).min(end);
            bytes[from..to].fill(0);
        }
        bytes.truncate(length);
        bytes
    };
    if sectors <= 7 {
        for ends in 1..=sectors {
            let length = ((first + ends) * SECTOR).min(end);
            for subset in 0..1usize << ends {
                versions.push(image(&|at| subset >> at & 1 == 1, length));
            }
        }
    } else {
        versions.push(image(&|_| true, end));
        versions.push(image(&|_| false, end));
        for _ in 0..samples {
            let odd = rng.index(sectors);
            let mode = rng.below(3);
            let bits = rng.bits();
            let length = if rng.one_in(2) {
                end
            } else {
                ((first + 1 + rng.index(sectors)) * SECTOR).min(end)
            };
            let kept = |at: usize| match mode {
                0 => at != odd,
                1 => at == odd,
                _ => bits >> (at % 53) & 1 == 1,
            };
            versions.push(image(&kept, length));
        }
    }
    // A length that is not on a sector boundary.
    let within = before.len() + rng.index(more.len().max(1));
    versions.push(image(&|_| true, within));
}

impl MemoryDirectory {
    /// A directory with this initial state.
    #[must_use]
    pub fn new(now: Moment) -> Self {
        Self(Arc::new(Mutex::new(State { now, moments: Vec::new() })))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change<T>(&self, change: impl FnOnce(&mut Moment) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state.now);
        let now = state.now.clone();
        state.moments.push(now);
        result
    }

    /// The moments since the last call.
    #[must_use]
    pub fn take_moments(&self) -> Vec<Moment> {
        std::mem::take(&mut self.lock().moments)
    }

    /// The current state.
    #[must_use]
    pub fn now(&self) -> Moment {
        self.lock().now.clone()
    }
}

impl Directory for MemoryDirectory {
    type File = MemoryFile;

    fn path(&self) -> &Path {
        Path::new("")
    }

    fn exists(&self, name: &str) -> bool {
        let now = &self.lock().now;
        now.names(now.names.len()).contains_key(name)
    }

    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let now = &self.lock().now;
        let names = now.names(now.names.len());
        Ok(names.get(name).map(|file| now.files[*file].seen()))
    }

    fn create(&self, name: &str) -> io::Result<MemoryFile> {
        let file = self.change(|now| {
            now.files.push(Content::default());
            let file = now.files.len() - 1;
            now.names.push(NameChange::Is(name.to_owned(), file));
            file
        });
        Ok(MemoryFile { directory: self.clone(), file })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.change(|now| now.names.push(NameChange::Rename(from.to_owned(), to.to_owned())));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.change(|now| {
            if now.lie != FileLie::Names {
                now.durable_names = now.names(now.names.len());
                now.names.clear();
            }
        });
        Ok(())
    }
}

impl LogFile for MemoryFile {
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.directory.change(|now| now.files[self.file].appended.push(bytes.to_vec()));
        Ok(())
    }

    fn sync_data(&mut self) -> io::Result<()> {
        self.directory.change(|now| {
            if now.lie != FileLie::Syncs {
                let content = &mut now.files[self.file];
                content.durable = content.seen();
                content.appended.clear();
            }
        });
        Ok(())
    }

    fn sync_all(&mut self) -> io::Result<()> {
        self.sync_data()
    }
}
