//! One NBD connection, with one request at a time and simple replies
//! (<https://github.com/NetworkBlockDevice/nbd/blob/master/doc/proto.md>).
//!
//! The server of the crate `nbd` does not suit: it closes the connection at a damaged block, because it
//! answers a read before it has all the data, and QEMU does not find its export
//! (findings/nbd-export-list.sh).

use super::overlay::{Failure, Overlay};
use std::io::{self, ErrorKind, Read, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};

const OPTION_MAGIC: &[u8; 8] = b"IHAVEOPT";
const OPTION_REPLY_MAGIC: u64 = 0x0003_e889_0455_65a9;
const FIXED_NEWSTYLE: u16 = 1;
const MAX_OPTION_LENGTH: usize = 64 << 10;

const OPTION_EXPORT_NAME: u32 = 1;
const OPTION_INFO: u32 = 6;
const OPTION_GO: u32 = 7;

const REPLY_ACK: u32 = 1;
const REPLY_INFO: u32 = 3;
const REPLY_UNSUPPORTED: u32 = (1 << 31) + 1;
const INFO_EXPORT: u16 = 0;

const HAS_FLAGS: u16 = 1;
const SEND_FLUSH: u16 = 1 << 2;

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
    handshake(&mut connection, size)?;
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
    }
}

/// There is one export, which has any name. `size` is in bytes.
fn handshake(connection: &mut (impl Read + Write), size: u64) -> io::Result<()> {
    let export = [&size.to_be_bytes()[..], &(HAS_FLAGS | SEND_FLUSH).to_be_bytes()].concat();
    connection
        .write_all(&[&b"NBDMAGIC"[..], OPTION_MAGIC, &FIXED_NEWSTYLE.to_be_bytes()].concat())?;
    let _client_flags: [u8; 4] = field(connection)?;
    loop {
        let magic = field(connection)?;
        let option = u32::from_be_bytes(field(connection)?);
        let length = u32::from_be_bytes(field(connection)?) as usize;
        if magic != *OPTION_MAGIC || length > MAX_OPTION_LENGTH {
            return Err(io::Error::new(ErrorKind::InvalidData, "not an NBD option"));
        }
        connection.read_exact(&mut vec![0; length])?;
        match option {
            OPTION_EXPORT_NAME => {
                let reserved = [0; 124];
                return connection.write_all(&[&export[..], &reserved].concat());
            }
            OPTION_INFO | OPTION_GO => {
                let info = [&INFO_EXPORT.to_be_bytes()[..], &export].concat();
                connection.write_all(&option_reply(option, REPLY_INFO, &info))?;
                connection.write_all(&option_reply(option, REPLY_ACK, &[]))?;
                if option == OPTION_GO {
                    return Ok(());
                }
            }
            _ => connection.write_all(&option_reply(option, REPLY_UNSUPPORTED, &[]))?,
        }
    }
}

fn option_reply(option: u32, kind: u32, data: &[u8]) -> Vec<u8> {
    let magic = OPTION_REPLY_MAGIC.to_be_bytes();
    let length = (data.len() as u32).to_be_bytes();
    [&magic[..], &option.to_be_bytes(), &kind.to_be_bytes(), &length, data].concat()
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
