//! In some runs all volumes are encrypted. The data threads then get a key of which the control plane
//! knows nothing, because deriving one from a passphrase takes longer than a run.

use crate::content::{Content, parse};
use core::convert::Infallible;
use core::fmt;
use encryption::{DataKey, SectorCipher};
use types::{BLOCK, Buf};

/// The key of a run, if it has one.
#[derive(Default)]
pub(crate) struct Encryption(Option<(DataKey, SectorCipher)>);

impl Encryption {
    pub(crate) fn with_key(rng: &mut crate::rng::Rng) -> Self {
        let Ok(key) = DataKey::read::<Infallible>(|bytes| {
            rng.fill(bytes);
            Ok(())
        });
        let cipher = SectorCipher::new(&key);
        Self(Some((key, cipher)))
    }

    pub(crate) fn key(&self) -> Option<DataKey> {
        self.0.as_ref().map(|(key, _)| key.clone())
    }

    /// What a pod reads if a disk has `stored` for this block of a volume.
    pub(crate) fn plaintext(&self, stored: &Buf, block: u32) -> Buf {
        match &self.0 {
            Some((_, cipher)) => cipher.decrypt(u64::from(block) * BLOCK, stored.as_slice()),
            None => stored.clone(),
        }
    }

    /// Like [`parse`], for a block on a disk.
    pub(crate) fn parse(&self, stored: &Buf, family: u32, block: u32) -> Result<Content, String> {
        parse(self.plaintext(stored, block).as_slice(), family, block)
    }
}

impl fmt::Debug for Encryption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Encryption").field(&self.0.is_some()).finish()
    }
}
