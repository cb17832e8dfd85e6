//! Kernel TLS: the kernel encrypts and decrypts the records of a data connection
//! (docs/decisions/0038-tls-in-the-kernel.md).
//!
//! The kernel neither tracks how much a key was used nor derives the next key, so this module does
//! both. After any error the connection must be closed.

use credentials::Subject;
use hostio::Fd;
use hostio::ktls::{self, Direction, Key};
use rustls::client::ClientConnectionData;
use rustls::kernel::KernelConnection;
use rustls::server::ServerConnectionData;
use rustls::{ConnectionTrafficSecrets, ExtractedSecrets};
use std::io;

/// The most plaintext bytes in one record.
pub(super) const RECORD: usize = 16 << 10;
/// The most records that one AES-GCM key may encrypt (RFC 8446, 5.5).
const KEY_LIMIT: u64 = 1 << 24;
/// The key is updated long before the limit, because an update must wait while the socket is full.
const KEY_DUE: u64 = if cfg!(test) { 64 } else { KEY_LIMIT / 2 };
/// The two forms of KeyUpdate (RFC 8446, 4.6.3): "my key changes", and "change yours, too".
const UPDATE: &[u8] = &[24, 0, 0, 1, 0];
const UPDATE_BOTH: &[u8] = &[24, 0, 0, 1, 1];

/// The part of rustls that remains after the handshake. It derives new keys.
pub(super) enum Schedule {
    Client(KernelConnection<ClientConnectionData>),
    Server(KernelConnection<ServerConnectionData>),
}

pub(super) struct KernelTls {
    /// The subject of the peer's certificate.
    pub(super) peer: Option<Subject>,
    fd: Fd,
    schedule: Schedule,
    /// Records sent under the current key. A full socket may split them, which encrypts no
    /// additional blocks.
    records: u64,
}

impl KernelTls {
    /// Gives the keys to a socket that was [prepared](ktls::prepare).
    pub(super) fn new(
        fd: Fd,
        secrets: ExtractedSecrets,
        schedule: Schedule,
        peer: Option<Subject>,
    ) -> io::Result<Self> {
        let records = secrets.tx.0;
        ktls::set_key(&fd, Direction::Send, &key(secrets.tx)?)?;
        ktls::set_key(&fd, Direction::Receive, &key(secrets.rx)?)?;
        Ok(Self { peer, fd, schedule, records })
    }

    /// Updates the key if it is due. Must be called before `bytes` are sent, while no send is in
    /// flight.
    pub(super) fn before_send(&mut self, bytes: usize) -> io::Result<()> {
        let records = bytes.div_ceil(RECORD) as u64;
        self.records += records;
        if self.records < KEY_DUE {
            return Ok(());
        }
        match ktls::send_handshake(&self.fd, UPDATE) {
            Ok(()) => {
                self.records = records;
                self.next_key(Direction::Send)
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && self.records < KEY_LIMIT => {
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Handles the non-data record at which a receive stopped. Nodes send no session tickets, so
    /// only a key update is expected.
    pub(super) fn take_control_record(&mut self) -> io::Result<()> {
        match ktls::receive_handshake(&self.fd, &mut [0; UPDATE.len() + 1])? {
            UPDATE => {}
            UPDATE_BOTH => self.records = self.records.max(KEY_DUE),
            _ => return Err(io::Error::other("unexpected handshake message; expected KeyUpdate")),
        }
        self.next_key(Direction::Receive)
    }

    fn next_key(&mut self, direction: Direction) -> io::Result<()> {
        let next = match (&mut self.schedule, direction) {
            (Schedule::Client(side), Direction::Send) => side.update_tx_secret(),
            (Schedule::Server(side), Direction::Send) => side.update_tx_secret(),
            (Schedule::Client(side), Direction::Receive) => side.update_rx_secret(),
            (Schedule::Server(side), Direction::Receive) => side.update_rx_secret(),
        };
        ktls::set_key(&self.fd, direction, &key(next.map_err(io::Error::other)?)?)
    }
}

fn key((sequence, secrets): (u64, ConnectionTrafficSecrets)) -> io::Result<Key> {
    let ConnectionTrafficSecrets::Aes128Gcm { key, iv } = secrets else {
        return Err(io::ErrorKind::Unsupported.into());
    };
    let key = key.as_ref().try_into().map_err(io::Error::other)?;
    Ok(Key { key, iv: iv.as_ref().try_into().map_err(io::Error::other)?, sequence })
}
