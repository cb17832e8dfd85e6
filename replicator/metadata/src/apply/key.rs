//! The wrapped keys of encrypted volumes. A key lives as long as its volume or a snapshot of that.

use super::change::{Change, OK, find};
use super::refusals::invalid;
use crate::event::EventKind;
use crate::key::WrappedKey;
use crate::outcome::{Outcome, Refused};
use crate::state::{Source, State};
use types::VolumeId;

/// Bytes of a wrapped key at most.
const LONGEST: usize = 512;

/// What a new volume begins with; `None` if it is plain. A source is copied as it is stored, so its key comes along.
pub(super) fn initial(
    state: &State,
    encrypted: bool,
    source: Option<Source>,
) -> Result<Option<WrappedKey>, Refused> {
    let Some(snapshot) = source.and_then(|source| state.snapshots.get(&source.snapshot())) else {
        return Ok(encrypted.then(WrappedKey::default));
    };
    let key = state.keys.get(&snapshot.volume);
    if key.is_some() != encrypted {
        let accepted = format!(
            "{}, like its source; to change that, copy the files into a new volume",
            !encrypted
        );
        return Err(invalid("encrypted", encrypted, accepted));
    }
    Ok(key.cloned())
}

impl Change {
    pub(super) fn set_key(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        key: &WrappedKey,
    ) -> Outcome {
        let epoch = find(state, volume)?.epoch;
        let present =
            state.keys.get(&volume).ok_or_else(|| invalid("volume", volume, "an encrypted one"))?;
        if !(1..=LONGEST).contains(&key.bytes.len()) {
            return Err(invalid(
                "length of the key",
                key.bytes.len(),
                format!("1 to {LONGEST} bytes"),
            ));
        }
        if present == key {
            return OK;
        }
        // Of two nodes that each made a first key, one must lose before it writes.
        if key.generation != present.generation + 1 {
            return Err(Refused::KeyChanged { volume, current: present.generation });
        }
        self.put_key(state, volume, key.clone());
        let message = format!("the key is wrapped by passphrase number {}", key.generation);
        self.event(state, EventKind::VolumeModified, Some((volume, epoch)), None, message);
        OK
    }
}
