//! The metadata context `base:allocation`, with which a client skips the holes of a thin volume.

use super::proto::{Reader, Request, cmd};
use types::REGION;

pub(super) const NAME: &[u8] = b"base:allocation";
/// The server chooses the id of a context.
pub(super) const ID: u32 = 1;
/// NBD_STATE_HOLE and NBD_STATE_ZERO.
const HOLE: u32 = 1 | 2;

/// Parses the data of LIST_META_CONTEXT (`list`) or SET_META_CONTEXT. Returns the export name and
/// whether the queries match this context, or `None` if the lengths are inconsistent.
pub(super) fn queried(data: &[u8], list: bool) -> Option<(&[u8], bool)> {
    let mut reader = Reader(data);
    let name = reader.string()?;
    let count = reader.u32()?;
    let mut matched = list && count == 0;
    for _ in 0..count {
        let query = reader.string()?;
        matched |= query == NAME || list && query == b"base:";
    }
    reader.0.is_empty().then_some((name, matched))
}

/// The payload of the reply to `request`, from the result of [`types::BlockOp::Allocation`].
pub(super) fn descriptors(request: &Request, map: &[u8]) -> Vec<u8> {
    let mut payload = ID.to_be_bytes().to_vec();
    let mut at = request.offset;
    let end = request.offset + u64::from(request.len);
    for run in map.chunk_by(|a, b| a == b) {
        let next = end.min((at / REGION + run.len() as u64) * REGION);
        payload.extend(((next - at) as u32).to_be_bytes());
        let state = if run[0] == 0 { HOLE } else { 0 };
        payload.extend(state.to_be_bytes());
        at = next;
        if at == end || request.flags & cmd::FLAG_REQ_ONE != 0 {
            break;
        }
    }
    payload
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_stay_within_the_request_and_the_map() {
        const M: u32 = REGION as u32;
        for (offset, len, flags, expected) in [
            (512, 512, 0, vec![ID, 512, HOLE]),
            (REGION + 512, 3 * M, 0, vec![ID, 2 * M - 512, HOLE, M, 0, 512, HOLE]),
            (0, 9 * M, 0, vec![ID, 2 * M, HOLE, M, 0, M, HOLE]),
            (0, 9 * M, cmd::FLAG_REQ_ONE, vec![ID, 2 * M, HOLE]),
        ] {
            let request = Request { flags, command: cmd::BLOCK_STATUS, cookie: 0, offset, len };
            let expected: Vec<u8> = expected.into_iter().flat_map(u32::to_be_bytes).collect();
            assert_eq!(descriptors(&request, &[0, 0, 1, 0]), expected, "{request:?}");
        }
    }

    #[test]
    fn only_a_listing_has_wildcards() {
        for data in [&b"\0\0\0\0\0\0\0\0"[..], b"\0\0\0\0\0\0\0\x01\0\0\0\x05base:"] {
            for list in [false, true] {
                assert_eq!(queried(data, list), Some((&[][..], list)));
                assert_eq!(queried(&data[..data.len() - 1], list), None);
            }
        }
    }
}
