//! Applies the commands for wrapped keys. A key is kept for as long as its volume or any snapshot
//! of the volume exists.

use super::change::{Change, OK, find};
use super::refusals::invalid;
use crate::event::EventKind;
use crate::key::WrappedKey;
use crate::outcome::{Outcome, Refused};
use crate::state::{Source, State};
use types::VolumeId;

/// The maximum length of a wrapped key, in bytes.
const MAX_KEY_LEN: usize = 512;

/// The initial key of a new volume, or `None` if it is not encrypted. A source is shared as
/// ciphertext, so the new volume inherits the source's key.
pub(super) fn initial(
    state: &State,
    encrypted: bool,
    source: Option<Source>,
) -> Result<Option<WrappedKey>, Refused> {
    let Some(snapshot) = source.and_then(|source| state.snapshots.get(&source.snapshot()?)) else {
        return Ok(encrypted.then(WrappedKey::default));
    };
    let key = state.keys.get(&snapshot.volume);
    if key.is_some() != encrypted {
        let accepted = format!(
            "{}, the same as the source (an encrypted one needs its passphrase); to change it, copy the files into a new volume",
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
        let present = state
            .keys
            .get(&volume)
            .ok_or_else(|| invalid("volume", volume, "an encrypted volume"))?;
        if !(1..=MAX_KEY_LEN).contains(&key.bytes.len()) {
            return Err(invalid(
                "key length",
                key.bytes.len(),
                format!("1 to {MAX_KEY_LEN} bytes"),
            ));
        }
        if present == key {
            return OK;
        }
        // If two nodes each generate a first key, one of them must be refused before it writes.
        if key.generation != present.generation + 1 {
            return Err(Refused::KeyChanged { volume, current: present.generation });
        }
        self.put_key(state, volume, key.clone());
        let message = format!("key wrapped with a new passphrase (generation {})", key.generation);
        self.event(state, EventKind::VolumeModified, Some((volume, epoch)), None, message);
        OK
    }
}
