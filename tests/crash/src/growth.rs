//! A pool that has to grow: ballast fills it to near the end of its first group, so that the
//! workload soon uses the added extents and the next group.

use std::collections::BTreeMap;

use kit::ids::{incarnation, replica, volume};
use store::{Admin, Input};
use types::{BLOCK, Buf, Era, crc32c};
use wire::Request;

use crate::image::Image;
use crate::opened::Opened;
use kit::disk::{BlockData, Disk};

/// The number of the volume that is ballast. The model does not know it.
pub(crate) const BALLAST: u8 = 127;
/// The device's size at the start, in bytes.
const SIZE: u64 = 22 << 20;
/// Bytes that the ballast leaves free.
const FREE: u64 = 1 << 20;

/// Grows the empty pool on `disk`, and fills it with ballast.
pub(crate) fn nearly_full(mut disk: Disk) -> Result<Vec<BlockData>, String> {
    disk.extend(SIZE);
    let mut image = Image::new(&disk.media, BTreeMap::new());
    let mut opened = Opened::open(&mut image, 1).map_err(|error| error.to_string())?;
    let volume = volume(BALLAST);
    let replica = replica(BALLAST);
    let incarnation = incarnation(BALLAST);
    opened.step(Input::Admin { op: 1, admin: Admin::Grow { size: SIZE, preallocated: true } });
    opened.step(Input::Admin {
        op: 2,
        admin: Admin::CreateReplica { volume, replica, incarnation, size: SIZE },
    });
    let (session, _) = opened.attach(BALLAST, 1);
    opened.start_zeroing();
    let stats = opened.store.stats();
    let data = Buf::zeroed(BLOCK as usize);
    for offset in (0..stats.capacity - FREE).step_by(stats.extent_size as usize) {
        let data = data.clone();
        let crc = crc32c(data.as_slice());
        opened.ask(session, Request::write(offset, data, crc, Era(1)))?;
    }
    Ok(image.flatten())
}
