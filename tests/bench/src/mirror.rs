//! A minimal remote replica: a thread that receives a write over TCP, executes it, and replies with
//! one byte.

use anyhow::{Context as _, Result, bail, ensure};
use hostio::pool::PoolFile;
use hostio::{Fd, Op, Ring, Token};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt as _;
use types::{BlockOp, BufMut};

/// The client end. A request is offset, length and data; a request without data is a flush.
pub struct Mirror {
    stream: TcpStream,
    fd: Fd,
    token: Token,
    sent: VecDeque<u32>,
}

impl Mirror {
    /// Starts the server thread. Its replies arrive as completions of `owner` in `ring`.
    pub fn start(file: &PoolFile, owner: u32, ring: &mut Ring) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let stream = TcpStream::connect(listener.local_addr()?)?;
        let far = listener.accept()?.0;
        let file = File::from(file.fd().try_clone()?);
        stream.set_nodelay(true)?;
        far.set_nodelay(true)?;
        std::thread::spawn(move || serve(&far, &file));
        let fd = Fd::new(stream.try_clone()?.into());
        let mirror = Self { stream, fd, token: Token { owner, op: 0 }, sent: VecDeque::new() };
        mirror.receive(ring);
        Ok(mirror)
    }

    pub fn send(&mut self, id: u32, op: &BlockOp) -> Result<()> {
        let (offset, data) = match op {
            BlockOp::Write { offset, data, fua: false } => (*offset, data.as_slice()),
            BlockOp::Flush => (0, &[][..]),
            BlockOp::WriteZeroes { offset, len, fua: false } => {
                (*offset, &vec![0; *len as usize][..])
            }
            _ => bail!("the mirror supports only plain writes and flushes"),
        };
        let head = [offset, data.len() as u64].map(u64::to_le_bytes);
        self.sent.push_back(id);
        Ok(self.stream.write_all(&[head.as_flattened(), data].concat())?)
    }

    /// Returns the id of the request that a completion answers.
    pub fn answered(&mut self, received: Result<u32, i32>, ring: &mut Ring) -> Result<u32> {
        ensure!(received == Ok(1), "the mirror has stopped");
        self.receive(ring);
        self.sent.pop_front().context("reply without a request")
    }

    fn receive(&self, ring: &mut Ring) {
        let fd = Fd::clone(&self.fd);
        let buf = BufMut::with_len(1);
        ring.submit(self.token, Op::Recv { fd, buf, start: 0, all: false });
    }
}

fn serve(mut stream: &TcpStream, file: &File) -> Result<()> {
    let mut requests = BufReader::new(stream);
    loop {
        let mut head = [[0; 8]; 2];
        requests.read_exact(head.as_flattened_mut())?;
        match head.map(u64::from_le_bytes) {
            [_, 0] => file.sync_data()?,
            [offset, len] => {
                let mut data = BufMut::with_len(len as usize);
                requests.read_exact(data.as_mut_slice())?;
                file.write_all_at(data.as_slice(), offset)?;
            }
        }
        stream.write_all(&[0])?;
    }
}
