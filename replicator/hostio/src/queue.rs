//! The settings of a block device's request queue, in /sys/block/NAME/queue
//! (docs/internals/decisions/front-ends.md).
//!
//! Loop and NBD devices are reused, and keep what an earlier user has set. A change waits for the requests
//! in flight, so it must not be made from the thread that serves the device.

use crate::HostError;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use types::MAX_IO;

const WRITE_CACHE: &str = "write_cache";
const WRITE_BACK: &str = "write back";

/// The value that a setting should have.
enum Wanted {
    Is(&'static str),
    /// The same as in this file of the device's directory.
    Like(&'static str),
    /// Requests of [`MAX_IO`], as far as the driver allows them.
    LargeRequests,
}

/// In the order in which they are set and restored. Changing the scheduler resets the next two, and changing a
/// limit can reset the read-ahead.
const SETTINGS: [(&str, Wanted); 8] = [
    // A volume gains nothing from sorted requests.
    ("scheduler", Wanted::Is("none")),
    ("nr_requests", Wanted::Like("mq/0/nr_tags")),
    // Throttling allows only one buffered write in flight while reads take over 2 ms.
    ("wbt_lat_usec", Wanted::Is("0")),
    ("max_sectors_kb", Wanted::LargeRequests),
    ("nomerges", Wanted::Is("0")),
    ("rotational", Wanted::Is("0")),
    // Monitoring reads the device's counters.
    ("iostats", Wanted::Is("1")),
    // Recovery reads its log sequentially, and each window costs a round trip.
    ("read_ahead_kb", Wanted::Is("2048")),
];

/// By the name of a setting, the value that it had before [`Queue::configure`] changed it.
pub type Originals = BTreeMap<String, String>;

/// The request queue of one block device.
#[derive(Debug)]
pub struct Queue {
    /// The device's directory in sysfs.
    directory: PathBuf,
}

impl Queue {
    /// The queue of `device`, such as `/dev/loop3`.
    #[must_use]
    pub fn of(device: &Path) -> Self {
        Self { directory: Path::new("/sys/block").join(device.file_name().unwrap_or_default()) }
    }

    /// Makes sure that the device passes flushes on, which it does not with "write through". That is never undone.
    ///
    /// # Errors
    /// [`HostError::Sys`] if it drops them and that cannot be changed.
    pub fn enable_flushes(&self) -> Result<(), HostError> {
        match self.get(WRITE_CACHE) {
            Ok(mode) if mode != WRITE_BACK => self.set(WRITE_CACHE, WRITE_BACK),
            _ => Ok(()),
        }
    }

    /// Gives the device the settings of a volume, and returns what they were. One that the kernel lacks is
    /// skipped, and one that it refuses is logged.
    #[must_use]
    pub fn configure(&self) -> Originals {
        // All are read first, because one change can reset another setting.
        let before = Originals::from_iter(
            SETTINGS
                .iter()
                .filter_map(|(name, _)| Some(((*name).to_owned(), self.get(name).ok()?))),
        );
        for (name, wanted) in &SETTINGS {
            if let Ok(value) = self.resolve(name, wanted) {
                self.change(name, &value);
            }
        }
        let mut originals = before;
        originals.retain(|name, value| self.get(name).is_ok_and(|now| now != *value));
        originals
    }

    /// Undoes [`Self::configure`]. The device must still be the caller's.
    pub fn restore(&self, originals: &Originals) {
        for (name, _) in &SETTINGS {
            if let Some(value) = originals.get(*name) {
                self.change(name, value);
            }
        }
    }

    fn resolve(&self, name: &str, wanted: &Wanted) -> io::Result<String> {
        match wanted {
            Wanted::Is(value) => Ok((*value).to_owned()),
            Wanted::Like(file) => {
                Ok(fs::read_to_string(self.directory.join(file))?.trim().to_owned())
            }
            Wanted::LargeRequests => {
                let large = self.number("max_hw_sectors_kb")?.min(MAX_IO >> 10);
                Ok(self.number(name)?.max(large).to_string())
            }
        }
    }

    /// Writing a setting can take 30 ms even if it has the value already.
    fn change(&self, name: &str, value: &str) {
        if self.get(name).is_ok_and(|current| current != value)
            && let Err(error) = self.set(name, value)
        {
            tracing::warn!(%error, errno = error.errno(), value, "a queue setting stays as it is");
        }
    }

    /// Of a list such as `none [kyber]`, returns the entry that is selected.
    fn get(&self, name: &str) -> io::Result<String> {
        let text = fs::read_to_string(self.directory.join("queue").join(name))?;
        let selected = text.split_once('[').and_then(|(_, rest)| rest.split_once(']'));
        Ok(selected.map_or(text.trim(), |(entry, _)| entry).to_owned())
    }

    fn number(&self, name: &str) -> io::Result<u64> {
        self.get(name)?.parse().map_err(io::Error::other)
    }

    fn set(&self, name: &str, value: &str) -> Result<(), HostError> {
        let path = self.directory.join("queue").join(name);
        fs::write(&path, value).map_err(|error| HostError::sys("write", &path, error))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::loopdev::LoopDevice;

    fn all(queue: &Queue) -> Vec<Option<String>> {
        SETTINGS.iter().map(|(name, _)| queue.get(name).ok()).collect()
    }

    #[test]
    fn settings_of_an_earlier_user_are_replaced_and_restored() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(1 << 20).unwrap();
        let device = LoopDevice::attach(file.path(), 512).unwrap();
        let queue = Queue::of(device.path());
        queue.change(WRITE_CACHE, "write through");
        queue.enable_flushes().unwrap();
        let pristine = queue.configure();
        let configured = all(&queue);
        assert_eq!(queue.configure(), Originals::new());

        for (name, value) in [
            ("scheduler", "mq-deadline"),
            ("nr_requests", "16"),
            ("wbt_lat_usec", "75000"),
            ("nomerges", "2"),
            ("read_ahead_kb", "0"),
        ] {
            queue.change(name, value);
        }
        let left_behind = all(&queue);
        let originals = queue.configure();
        let reconfigured = all(&queue);
        queue.restore(&originals);
        let restored = all(&queue);
        let write_cache = queue.get(WRITE_CACHE).unwrap();
        // Other tests get this device next.
        drop(queue.configure());
        queue.restore(&pristine);
        device.detach().unwrap();

        assert_eq!(write_cache, WRITE_BACK);
        assert_eq!(originals["read_ahead_kb"], "0");
        assert_eq!(reconfigured, configured);
        assert_eq!(restored, left_behind);
    }
}
