//! The catalog: bytes that the store keeps for its caller and does not interpret. It is stored
//! twice. Each copy is a series of segments with consecutive sequence numbers, and zeros up to the
//! end of its area. A segment is a header and some of the bytes, padded to whole blocks.

use bytemuck::{Pod, Zeroable};
use types::{BLOCK, Buf, BufMut};

use super::block::{block_is_intact, checksum_block};

const MAGIC: [u8; 8] = *b"HFCATLOG";
const CRC_AT: usize = 8;
/// Bytes of an area that the catalog itself cannot use.
pub(crate) const HEADER: usize = size_of::<Header>();

#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct Header {
    magic: [u8; 8],
    /// CRC32C of the header, with this field zero, and the bytes.
    crc: u32,
    len: u32,
    sequence: u64,
}

const _: () = assert!(HEADER == 24);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Catalog {
    /// Higher is newer.
    pub(crate) sequence: u64,
    pub(crate) bytes: Vec<u8>,
}

impl Catalog {
    /// The length of the encoding in bytes, a multiple of 4096.
    pub(crate) fn encoded_len(&self) -> usize {
        (HEADER + self.bytes.len()).next_multiple_of(BLOCK as usize)
    }

    /// Encodes the catalog, padded with zeros to at least `erase` bytes.
    pub(crate) fn encode(&self, erase: usize) -> Buf {
        let len = self.bytes.len();
        let header = Header { magic: MAGIC, crc: 0, len: len as u32, sequence: self.sequence };
        let mut area = BufMut::zeroed(self.encoded_len().max(erase));
        let used = &mut area.as_mut_slice()[..HEADER + len];
        used[..HEADER].copy_from_slice(bytemuck::bytes_of(&header));
        used[HEADER..].copy_from_slice(&self.bytes);
        checksum_block(used, CRC_AT);
        area.freeze()
    }

    /// Joins the segments in `area`, and returns how many bytes of it they take.
    pub(crate) fn decode_all(area: &[u8]) -> Option<(Self, usize)> {
        let mut all = Self::decode(area)?;
        let mut end = all.encoded_len();
        while let Some(next) = area.get(end..).and_then(Self::decode)
            && all.sequence.checked_add(1) == Some(next.sequence)
        {
            end += next.encoded_len();
            all.sequence = next.sequence;
            all.bytes.extend(next.bytes);
        }
        Some((all, end))
    }

    /// Decodes one segment. Returns `None` if it is blank or damaged.
    fn decode(area: &[u8]) -> Option<Self> {
        let header: Header = bytemuck::pod_read_unaligned(area.get(..HEADER)?);
        let used = area.get(..HEADER + header.len as usize)?;
        (header.magic == MAGIC && block_is_intact(used, CRC_AT))
            .then(|| Self { sequence: header.sequence, bytes: used[HEADER..].to_vec() })
    }
}
