//! The floor for two copies behind FUSE and a loop device: Holdfast's front-end and ring, and one thread that writes two files.
//! No network, no second process, no checksum, no tag, no lease.

use crate::mirror::Mirror;
use anyhow::{Context as _, Result};
use frontend::{BlockDevice, Frontend as _, Fuse, Status};
use hostio::pool::PoolFile;
use hostio::{Fd, Op, Ring, Token};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use types::{BlockOp, BufMut, IoError, IoId};

/// Owners in the ring. With 0, the ids of the front-end's requests fit into a token.
const FRONT: u32 = 0;
const FILES: u32 = 1;
const MIRROR: u32 = 2;

struct Requests {
    size: u64,
    taken: Vec<(IoId, BlockOp)>,
}

impl BlockDevice for Requests {
    fn size(&self) -> u64 {
        self.size
    }

    fn submit(&mut self, id: IoId, op: BlockOp) {
        self.taken.push((id, op));
    }
}

/// Serves `mount/disk` from `copies` until it is unmounted; the last one is reached `by_tcp`.
pub fn serve(mount: &Path, copies: &[PathBuf], by_tcp: bool) -> Result<()> {
    let mut copies: Vec<PoolFile> =
        copies.iter().map(|path| PoolFile::open(path)).collect::<Result<_, _>>()?;
    let mut requests = Requests { size: copies[0].size(), taken: Vec::new() };
    let mut front =
        Fuse::new(FRONT, Fd::new(hostio::fuse::mount_at(mount, "floor")?), "disk", requests.size);
    let mut ring = Ring::new(1024)?;
    let far = copies.pop_if(|_| by_tcp);
    let mut mirror = far.map(|file| Mirror::start(&file, MIRROR, &mut ring)).transpose()?;
    // For each request, how many files have not answered, and whether one has failed.
    let mut waiting = BTreeMap::new();
    let mut completions = Vec::new();
    front.start(&mut ring);
    loop {
        for (id, op) in requests.taken.drain(..) {
            let reads = matches!(op, BlockOp::Read { .. });
            let asked = if reads { &copies[..1] } else { &copies };
            let mirror = mirror.as_mut().filter(|_| !reads);
            waiting.insert(id.0 as u32, (asked.len() + usize::from(mirror.is_some()), false));
            if let Some(mirror) = mirror {
                mirror.send(id.0 as u32, &op)?;
            }
            for copy in asked {
                ring.submit(Token { owner: FILES, op: id.0 as u32 }, on_file(&op, copy.fd()));
            }
        }
        ring.wait(None, &mut completions)?;
        for mut done in completions.drain(..) {
            if done.token.owner == FRONT {
                if front.on_completion(done, &mut ring, &mut requests) == Status::Closed {
                    return Ok(());
                }
                continue;
            }
            if let Some(mirror) = mirror.as_mut().filter(|_| done.token.owner == MIRROR) {
                (done.token.op, done.buf) = (mirror.answered(done.result, &mut ring)?, None);
            }
            let (left, failed) = waiting.get_mut(&done.token.op).context("an answer to nothing")?;
            *left -= 1;
            *failed |= done.result.is_err();
            if *left == 0 {
                let result =
                    if *failed { Err(IoError::Io) } else { Ok(done.buf.map(BufMut::freeze)) };
                front.on_block_done(IoId(done.token.op.into()), result, &mut ring);
            }
        }
    }
}

fn on_file(op: &BlockOp, fd: Fd) -> Op {
    match *op {
        BlockOp::Read { offset, len } => {
            Op::ReadAt { fd, offset, buf: BufMut::with_len(len as usize) }
        }
        BlockOp::Write { offset, ref data, fua } => {
            Op::WriteAt { fd, offset, data: data.clone(), dsync: fua }
        }
        BlockOp::Flush => Op::Sync { fd },
        BlockOp::Discard { offset, len } | BlockOp::WriteZeroes { offset, len, .. } => {
            Op::Zero { fd, offset, len }
        }
    }
}
