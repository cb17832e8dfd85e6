//! restic's locks, which `rustic_core` lacks. A process writes an object under a name of its own, and
//! then looks for those of others. That needs no conditional write.

use crate::error::{Error, Result};
use crate::layout::hash;
use crate::target::Target;
use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::Aead as _;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Instant, SystemTime};
use std::{fs, mem};

const RENEW_INTERVAL: Duration = Duration::from_secs(30);
/// An owner that has not renewed its lock for this long stops writing.
const VALIDITY: Duration = Duration::from_secs(150);
/// Others remove it after this long, by the target's clock.
const STALE_AFTER: Duration = Duration::from_secs(300);
/// The same for a lock of restic, which renews it less often.
const RESTIC_STALE_AFTER: Duration = Duration::from_secs(1800);
const MAX_BACKOFF: Duration = Duration::from_secs(15);
const NONCE_BYTES: usize = 16;
/// The first byte of a compressed file.
const COMPRESSED: u8 = 2;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Keeps data from being deleted.
    Shared,
    Exclusive,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    time: String,
    exclusive: bool,
    hostname: String,
    pid: u32,
    /// The boot, PID namespace and user of the process; empty if unknown. restic does not write it.
    pid_scope: Option<String>,
}

fn pid_scope() -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let user = std::os::unix::fs::MetadataExt::uid(&fs::metadata("/proc/self").ok()?);
    Some(format!("{} {} {user}", boot.trim(), fs::read_link("/proc/self/ns/pid").ok()?.display()))
}

impl Record {
    fn is_stale(&self, age: Duration) -> bool {
        if self.pid_scope.is_none() {
            return age > RESTIC_STALE_AFTER;
        }
        age > STALE_AFTER
            || (self.pid_scope == pid_scope()
                && matches!(fs::exists(format!("/proc/{}", self.pid)), Ok(false)))
    }
}

/// A folder of locks.
#[derive(Clone)]
pub struct Locks {
    pub target: Target,
    pub folder: &'static str,
    /// 64 bytes.
    pub key: Vec<u8>,
}

impl Locks {
    /// Waits at most `timeout` for conflicting locks.
    pub fn acquire(&self, mode: Mode, timeout: Duration) -> Result<Lock> {
        let (began, mut reported) = (Instant::now(), false);
        loop {
            let lock = self.announce(mode)?;
            let Some(owner) = self.conflict(&lock, mode)? else { return Ok(lock) };
            drop(lock);
            if began.elapsed() >= timeout {
                return Err(Error::Locked(owner));
            }
            if !mem::replace(&mut reported, true) {
                tracing::warn!("waiting for the lock of {owner}");
            }
            thread::sleep(
                began
                    .elapsed()
                    .clamp(Duration::from_millis(200), MAX_BACKOFF)
                    .mul_f32(fastrand::f32()),
            );
        }
    }

    fn announce(&self, mode: Mode) -> Result<Lock> {
        let lease = Lease(Arc::new(Mutex::new(SystemTime::now())));
        let first = self.write(mode)?;
        let (stop, stopped) = mpsc::channel();
        let (locks, renewed, mut path) = (self.clone(), lease.clone(), first.clone());
        // A lock that cannot be deleted becomes stale.
        let renewer = thread::spawn(move || {
            while stopped.recv_timeout(RENEW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let now = SystemTime::now();
                if let Ok(next) = locks.target.check_mounted().and_then(|()| locks.write(mode)) {
                    renewed.extend(now);
                    let _ = locks.target.delete(&mem::replace(&mut path, next));
                }
            }
            let _ = locks.target.delete(&path);
        });
        Ok(Lock { lease, first, stop, renewer: Some(renewer) })
    }

    /// Describes a lock that conflicts with `own`, and deletes stale ones.
    fn conflict(&self, own: &Lock, mode: Mode) -> Result<Option<String>> {
        let listed = self.target.list(self.folder)?;
        let (own, others): (Vec<_>, Vec<_>) =
            listed.into_iter().partition(|it| it.location.as_ref() == own.first);
        let Some(own) = own.first() else {
            return Ok(Some(
                "an unknown process, because the target does not list all locks".into(),
            ));
        };
        for other in others {
            let (path, age) = (
                other.location.as_ref(),
                (own.last_modified - other.last_modified).to_std().unwrap_or_default(),
            );
            let Some(bytes) = self.target.get(path)? else {
                return Ok(Some("a process that has just renewed or released it".into()));
            };
            let unreadable =
                || Record { exclusive: true, pid_scope: Some(String::new()), ..Record::default() };
            let record = self.decode(&bytes).unwrap_or_else(unreadable);
            if record.is_stale(age) {
                self.target.delete(path)?;
            } else if record.exclusive || mode == Mode::Exclusive {
                return Ok(Some(format!("process {} on {:?}", record.pid, record.hostname)));
            }
        }
        Ok(None)
    }

    fn cipher(&self) -> Aes256CtrPoly1305Aes {
        Aes256CtrPoly1305Aes::new(self.key[..].into())
    }

    fn write(&self, mode: Mode) -> Result<String> {
        let record = Record {
            time: jiff::Timestamp::now().to_string(),
            exclusive: mode == Mode::Exclusive,
            hostname: fs::read_to_string("/proc/sys/kernel/hostname")
                .unwrap_or_default()
                .trim()
                .into(),
            pid: std::process::id(),
            pid_scope: Some(pid_scope().unwrap_or_default()),
        };
        let random = ring::rand::generate(&ring::rand::SystemRandom::new());
        let nonce: [u8; NONCE_BYTES] = random.expect("the kernel provides random numbers").expose();
        let encrypted =
            self.cipher().encrypt(&nonce.into(), serde_json::json!(record).to_string().as_bytes());
        let bytes = [&nonce[..], &encrypted.expect("there is no associated data")].concat();
        let path = format!("{}/{}", self.folder, hash(&bytes).to_hex().as_str());
        self.target.put(&path, bytes).map(|()| path)
    }

    fn decode(&self, bytes: &[u8]) -> Option<Record> {
        let (nonce, encrypted) = bytes.split_at_checked(NONCE_BYTES)?;
        match &self.cipher().decrypt(nonce.into(), encrypted).ok()?[..] {
            [COMPRESSED, rest @ ..] => serde_json::from_slice(&zstd::decode_all(rest).ok()?).ok(),
            plain => serde_json::from_slice(plain).ok(),
        }
    }
}

/// When a lock was last renewed. The wall clock also runs while a laptop sleeps.
#[derive(Clone)]
pub struct Lease(Arc<Mutex<SystemTime>>);

impl Lease {
    pub fn check(&self) -> Result<()> {
        let valid = self.0.lock().is_ok_and(|at| at.elapsed().unwrap_or_default() < VALIDITY);
        valid.then_some(()).ok_or(Error::LockExpired)
    }

    /// An expired lease stays so, because another process may have pruned meanwhile.
    fn extend(&self, from: SystemTime) {
        if self.check().is_ok()
            && let Ok(mut at) = self.0.lock()
        {
            *at = from;
        }
    }
}

/// It is renewed until it is dropped.
pub struct Lock {
    pub lease: Lease,
    /// Its path before any renewal.
    first: String,
    stop: mpsc::Sender<()>,
    renewer: Option<JoinHandle<()>>,
}

impl Drop for Lock {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.renewer.take().map(JoinHandle::join);
    }
}
