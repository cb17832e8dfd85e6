//! An image as a stream of chunks (`transfer.proto`), for both of its ends.

use crate::api::{ImageChunk, ImageEnd};
use tonic::Status;
use types::{BLOCK, MAX_IO, crc32c, in_bounds, is_zeros};

/// The largest HTTP/2 frame. Each frame is a system call, and the default makes 64 of a chunk.
pub const FRAME_BYTES: u32 = 256 << 10;

/// Splits `data`, which lies at `offset`, into chunks that leave out the blocks of zeros. It must be
/// whole blocks, and at most [`MAX_IO`] bytes.
#[must_use]
pub fn chunks(mut offset: u64, mut data: &[u8]) -> Vec<ImageChunk> {
    let zeros: Vec<bool> = data.chunks_exact(BLOCK as usize).map(is_zeros).collect();
    let mut chunks = Vec::new();
    for run in zeros.chunk_by(|a, b| a == b) {
        let (bytes, rest) = data.split_at(run.len() * BLOCK as usize);
        if !run[0] {
            chunks.push(ImageChunk {
                offset,
                data: bytes.to_vec(),
                crc32c: crc32c(bytes),
                lost_offsets: Vec::new(),
            });
        }
        offset += bytes.len() as u64;
        data = rest;
    }
    chunks
}

/// Checks that the chunks of one image are intact, in order and complete.
#[derive(Debug)]
pub struct Verifier {
    size: u64,
    /// The end of the previous chunk.
    reached: u64,
    data_bytes: u64,
}

impl Verifier {
    /// For an image of `size` bytes.
    #[must_use]
    pub fn new(size: u64) -> Self {
        Self { size, reached: 0, data_bytes: 0 }
    }

    /// # Errors
    /// INVALID_ARGUMENT for a misplaced chunk, DATA_LOSS for a wrong checksum.
    pub fn chunk(&mut self, chunk: &ImageChunk) -> Result<(), Status> {
        let offset = chunk.offset;
        let len = chunk.data.len() as u64;
        if !in_bounds(offset, len, self.size) || len > MAX_IO || offset < self.reached {
            return Err(Status::invalid_argument(format!(
                "a chunk of {len} bytes at {offset} is not accepted; accepted: up to {MAX_IO} \
                 bytes in blocks of {BLOCK}, between {} and {}",
                self.reached, self.size
            )));
        }
        if crc32c(&chunk.data) != chunk.crc32c {
            return Err(Status::data_loss(format!("the chunk at {offset} was damaged in transit")));
        }
        self.reached = offset + len;
        self.data_bytes += len;
        Ok(())
    }

    /// # Errors
    /// DATA_LOSS if a chunk is missing.
    pub fn end(&self, end: ImageEnd) -> Result<(), Status> {
        let received = self.data_bytes;
        let sent = end.data_bytes;
        if received == sent {
            return Ok(());
        }
        Err(Status::data_loss(format!("{received} bytes arrived, but {sent} were sent")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_are_left_out_and_bad_chunks_are_refused() {
        let data = [0, 1, 2, 0, 3].map(|byte| [byte; BLOCK as usize]).concat();
        let found = chunks(BLOCK, &data);
        let places: Vec<_> =
            found.iter().map(|chunk| (chunk.offset / BLOCK, chunk.data.len())).collect();
        assert_eq!(places, [(2, 8192), (5, 4096)]);

        assert!(Verifier::new(5 * BLOCK).chunk(&found[1]).is_err(), "beyond the end");
        let mut verifier = Verifier::new(6 * BLOCK);
        let end = ImageEnd { data_bytes: 3 * BLOCK };
        assert!(verifier.chunk(&ImageChunk { crc32c: 0, ..found[0].clone() }).is_err());
        assert!(verifier.chunk(&found[0]).is_ok());
        assert!(verifier.chunk(&found[0]).is_err(), "repeated");
        assert!(verifier.end(end).is_err(), "one is missing");
        assert!(verifier.chunk(&found[1]).is_ok() && verifier.end(end).is_ok());
    }
}
