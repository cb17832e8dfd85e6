//! The floor: the minimum overhead of two replicas behind FUSE and a loop device. It uses
//! Holdfast's front-end and ring, and one thread that writes two files. It has no network, second
//! process, checksums, write-intent records or leases.

use crate::mirror::Mirror;
use anyhow::{Context as _, Result};
use frontend::{BlockDevice, Frontend as _, Fuse, Status};
use hostio::pool::PoolFile;
use hostio::{Fd, Op, Ring, Token};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use types::{BlockOp, BufMut, IoError, IoId};

/// Owner numbers in the ring. With owner 0, the front-end's request ids fit into a token.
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

/// Serves `mount/disk` from the files `replicas` until it is unmounted. With `by_tcp`, the last one
/// is written over TCP.
pub fn serve(mount: &Path, replicas: &[PathBuf], by_tcp: bool) -> Result<()> {
    let mut replicas: Vec<PoolFile> =
        replicas.iter().map(|path| PoolFile::open(path)).collect::<Result<_, _>>()?;
    let mut requests = Requests { size: replicas[0].size(), taken: Vec::new() };
    let mut front =
        Fuse::new(FRONT, Fd::new(hostio::fuse::mount_at(mount, "floor")?), "disk", requests.size);
    let mut ring = Ring::new(1024)?;
    let far = replicas.pop_if(|_| by_tcp);
    let mut mirror = far.map(|file| Mirror::start(&file, MIRROR, &mut ring)).transpose()?;
    // For each request: the number of outstanding completions, and whether one has failed.
    let mut waiting = BTreeMap::new();
    let mut completions = Vec::new();
    front.start(&mut ring);
    loop {
        for (id, op) in requests.taken.drain(..) {
            let reads = matches!(op, BlockOp::Read { .. });
            let asked = if reads { &replicas[..1] } else { &replicas };
            let mirror = mirror.as_mut().filter(|_| !reads);
            waiting.insert(id.0 as u32, (asked.len() + usize::from(mirror.is_some()), false));
            if let Some(mirror) = mirror {
                mirror.send(id.0 as u32, &op)?;
            }
            for replica in asked {
                ring.submit(Token { owner: FILES, op: id.0 as u32 }, on_file(&op, replica.fd()));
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
            let (left, failed) =
                waiting.get_mut(&done.token.op).context("completion without a request")?;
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
        BlockOp::Allocation { .. } => Op::Nop,
        BlockOp::Discard { offset, len } | BlockOp::WriteZeroes { offset, len, .. } => {
            Op::Zero { fd, offset, len }
        }
    }
}
