//! A minimal NBD client for the Unix socket of an attachment, with one request at a time.
//!
//! The workload uses no kernel device, so no page cache answers a read and no fault can hang a
//! thread. After an error the connection must be dropped.

use anyhow::{Context as _, Result, ensure};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::timeout;

/// How long a request may take. It is longer than the leader needs to mark a node as down and
/// shorter than most faults, so that volumes fail over.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

// From github.com/NetworkBlockDevice/nbd, doc/proto.md.
const GREETING_BYTES: usize = 18;
const FIXED_NEWSTYLE_NO_ZEROES: u32 = 3;
const OPTION_MAGIC: &[u8] = b"IHAVEOPT";
const OPTION_EXPORT_NAME: u32 = 1;
const REQUEST_MAGIC: u32 = 0x2560_9513;
const REPLY_MAGIC: u32 = 0x6744_6698;

#[derive(Clone, Copy, Debug)]
pub(super) enum Command {
    Read = 0,
    Write = 1,
    Flush = 3,
    Trim = 4,
    WriteZeroes = 6,
}

pub(super) struct Connection {
    stream: UnixStream,
    size: usize,
}

impl Connection {
    pub(super) async fn open(socket: &str, export: &str) -> Result<Self> {
        let handshake = async {
            let mut stream = UnixStream::connect(socket).await?;
            stream.read_exact(&mut [0; GREETING_BYTES]).await?;
            let mut option = FIXED_NEWSTYLE_NO_ZEROES.to_be_bytes().to_vec();
            option.extend(OPTION_MAGIC);
            option.extend(OPTION_EXPORT_NAME.to_be_bytes());
            option.extend((export.len() as u32).to_be_bytes());
            option.extend(export.as_bytes());
            stream.write_all(&option).await?;
            let size = stream.read_u64().await? as usize;
            let _flags = stream.read_u16().await?;
            anyhow::Ok(Self { stream, size })
        };
        timeout(REQUEST_TIMEOUT, handshake).await?.context("NBD handshake")
    }

    /// Reads the whole export.
    pub(super) async fn read_all(&mut self) -> Result<Vec<u8>> {
        let mut image = Vec::with_capacity(self.size);
        while image.len() < self.size {
            let length = (self.size - image.len()).min(types::MAX_IO as usize);
            image.append(&mut self.request(Command::Read, image.len(), length, &[]).await?);
        }
        Ok(image)
    }

    /// Sends a request for `length` bytes at `offset`, with `data` for a write. Returns the data of
    /// a read.
    pub(super) async fn request(
        &mut self,
        command: Command,
        offset: usize,
        length: usize,
        data: &[u8],
    ) -> Result<Vec<u8>> {
        let mut header = REQUEST_MAGIC.to_be_bytes().to_vec();
        header.extend((command as u32).to_be_bytes());
        let cookie = 0u64;
        header.extend(cookie.to_be_bytes());
        header.extend((offset as u64).to_be_bytes());
        header.extend((length as u32).to_be_bytes());
        let exchange = async {
            self.stream.write_all(&header).await?;
            self.stream.write_all(data).await?;
            ensure!(self.stream.read_u32().await? == REPLY_MAGIC, "the reply is invalid");
            let errno = self.stream.read_u32().await?;
            let _cookie = self.stream.read_u64().await?;
            ensure!(errno == 0, std::io::Error::from_raw_os_error(errno as i32));
            let mut read = vec![0; if matches!(command, Command::Read) { length } else { 0 }];
            self.stream.read_exact(&mut read).await?;
            Ok(read)
        };
        let result = timeout(REQUEST_TIMEOUT, exchange).await;
        result.unwrap_or_else(|elapsed| Err(elapsed.into())).context(format!("NBD {command:?}"))
    }
}
