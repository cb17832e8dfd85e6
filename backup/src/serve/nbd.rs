//! One NBD connection, with one request at a time and simple replies
//! (<https://github.com/NetworkBlockDevice/nbd/blob/master/doc/proto.md>).
//!
//! The crate `nbd` does the handshake. Its transmission phase is not used, because it answers a read
//! before it has all the data, and so has to close the connection at a damaged block.

use super::overlay::{Failure, Overlay};
use std::io::{self, ErrorKind, Read, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};

const REQUEST_MAGIC: u32 = 0x2560_9513;
const REPLY_MAGIC: u32 = 0x6744_6698;
/// What a client may assume if the server states no limit.
const MAX_LENGTH: usize = 32 << 20;

const READ: u16 = 0;
const WRITE: u16 = 1;
const DISCONNECT: u16 = 2;
const FLUSH: u16 = 3;

const EIO: u32 = 5;
const EINVAL: u32 = 22;
const ENOSPC: u32 = 28;

struct Request {
    command: u16,
    cookie: [u8; 8],
    offset: u64,
    length: usize,
}

pub fn serve(mut connection: impl Read + Write, overlay: &Mutex<Overlay>) -> io::Result<()> {
    let size = lock(overlay).size_bytes();
    let export = ::nbd::Export::<()> { size, send_flush: true, ..Default::default() };
    ::nbd::server::handshake(&mut connection, |_name| Ok(export))?;
    loop {
        let request = Request::receive(&mut connection)?;
        let result = match request.command {
            READ | WRITE if request.length > MAX_LENGTH => {
                return Err(io::Error::new(ErrorKind::InvalidData, "a request exceeds 32 MiB"));
            }
            READ => {
                let mut data = vec![0; request.length];
                let read = lock(overlay).read(request.offset, &mut data);
                read.map(|()| data).map_err(|failure| report(&request, &failure))
            }
            WRITE => {
                let mut data = vec![0; request.length];
                connection.read_exact(&mut data)?;
                let written = lock(overlay).write(request.offset, &data);
                written.map(|()| Vec::new()).map_err(|failure| report(&request, &failure))
            }
            FLUSH => Ok(Vec::new()),
            DISCONNECT => return Ok(()),
            _ => Err(EINVAL),
        };
        let (errno, data) = match result {
            Ok(data) => (0, data),
            Err(errno) => (errno, Vec::new()),
        };
        let header = [&REPLY_MAGIC.to_be_bytes()[..], &errno.to_be_bytes(), &request.cookie];
        connection.write_all(&header.concat())?;
        connection.write_all(&data)?;
        connection.flush()?;
    }
}

fn lock(overlay: &Mutex<Overlay>) -> MutexGuard<'_, Overlay> {
    overlay.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Logs a failure, and returns its error number.
fn report(request: &Request, failure: &Failure) -> u32 {
    tracing::warn!("{} bytes at offset {}: {failure}", request.length, request.offset);
    match failure {
        Failure::OutOfRange => EINVAL,
        Failure::Full(_) => ENOSPC,
        Failure::Unreadable(_) => EIO,
    }
}

impl Request {
    fn receive(connection: &mut impl Read) -> io::Result<Self> {
        if u32::from_be_bytes(field(connection)?) != REQUEST_MAGIC {
            return Err(io::Error::new(ErrorKind::InvalidData, "not an NBD request"));
        }
        let _flags: [u8; 2] = field(connection)?;
        Ok(Self {
            command: u16::from_be_bytes(field(connection)?),
            cookie: field(connection)?,
            offset: u64::from_be_bytes(field(connection)?),
            length: u32::from_be_bytes(field(connection)?) as usize,
        })
    }
}

fn field<const BYTES: usize>(connection: &mut impl Read) -> io::Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    connection.read_exact(&mut bytes)?;
    Ok(bytes)
}
