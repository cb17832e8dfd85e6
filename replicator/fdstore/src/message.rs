//! The protocol between a daemon and its fd store. Each message is one JSON value, so that the
//! daemon can be upgraded while the fd store keeps running.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::PathBuf;

/// The maximum message size in bytes, enough for two paths and a note.
pub(crate) const MAX_MESSAGE: usize = 32 << 10;

/// A kernel device in the fd store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// The volume's id, which is the key of the device.
    pub volume: String,
    /// Where its FUSE filesystem is mounted.
    pub mount: PathBuf,
    /// The file in that filesystem that backs the loop device.
    pub backing: PathBuf,
    /// The label of a ublk device. A ublk device has no mount and no backing file, and its
    /// descriptor is that of /dev/ublk-control.
    pub ublk: Option<u64>,
    /// Opaque state that the daemon passes to its successor.
    pub note: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Stores the device with the attached descriptor, replacing any device of the same volume.
    Keep(Device),
    /// Replaces the note of a stored device.
    Note { volume: String, note: String },
    /// Drops the device from the store.
    Forget { volume: String },
    /// Returns the first device whose name sorts after `after`.
    Next { after: Option<String> },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Response {
    Done,
    /// The device's descriptor is attached to the message.
    Device(Device),
    /// There is no further device.
    End,
    Refused {
        reason: String,
    },
}

pub(crate) fn encode(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let bytes = serde_json::to_vec(message)?;
    if bytes.len() > MAX_MESSAGE {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("message of {} bytes exceeds the limit of {MAX_MESSAGE}", bytes.len()),
        ));
    }
    Ok(bytes)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    Ok(serde_json::from_slice(bytes)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An fd store of release 0.4.0 may still be running under any later daemon.
    #[test]
    fn messages_of_the_first_release_stay_valid_and_may_gain_fields() -> io::Result<()> {
        let device = r#"{"volume":"v","mount":"/m","backing":"/m/b","ublk":null,"note":"n"}"#;
        let all = concat!(
            r#"[[{"Keep":DEVICE},{"Note":{"volume":"v","note":"n"}},{"Forget":{"volume":"v"}},{"Next":{"after":null}}],"#,
            r#"["Done",{"Device":DEVICE},"End",{"Refused":{"reason":"r"}}]]"#
        )
        .replace("DEVICE", device);
        let newer = all.replace(r#""volume""#, r#""new":1,"volume""#);
        let messages: (Vec<Request>, Vec<Response>) = decode(newer.as_bytes())?;
        assert_eq!(encode(&messages)?, all.as_bytes());
        Ok(())
    }
}
