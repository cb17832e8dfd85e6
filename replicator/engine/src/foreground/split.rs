//! Tracks requests that were split into fragments, and completes each when its last fragment
//! completes.

use crate::core::Requester;
use core::ops::Range;
use std::collections::BTreeMap;
use types::BlockResult;

struct Split {
    requester: Requester,
    /// The number of fragments still outstanding.
    open: usize,
    /// For a read: the requested bytes within the blocks that are read. A mutation returns no data.
    wanted: Option<Range<usize>>,
    result: BlockResult,
}

#[derive(Default)]
pub(super) struct Splits {
    open: BTreeMap<u64, Split>,
    last: u64,
}

impl Splits {
    /// Registers a read of whole blocks, of which `requester` gets only the `wanted` bytes. Returns the
    /// requester to use for that read.
    pub fn begin_read(&mut self, requester: Requester, wanted: Range<usize>) -> Requester {
        self.insert(Split { requester, open: 1, wanted: Some(wanted), result: Ok(None) })
    }

    /// Registers a mutation of several fragments, and returns the requester to use for them.
    pub fn begin_mutation(&mut self, requester: Requester, fragments: usize) -> Requester {
        self.insert(Split { requester, open: fragments, wanted: None, result: Ok(None) })
    }

    fn insert(&mut self, split: Split) -> Requester {
        self.last += 1;
        self.open.insert(self.last, split);
        Requester::Split(self.last)
    }

    /// Records a fragment's result. After the last one, returns the original requester and the
    /// overall result.
    pub fn completed(
        &mut self,
        number: u64,
        result: BlockResult,
    ) -> Option<(Requester, BlockResult)> {
        let split = self.open.get_mut(&number)?;
        split.open -= 1;
        match (result, &split.wanted) {
            (Ok(Some(data)), Some(wanted)) => split.result = Ok(Some(data.slice(wanted.clone()))),
            (Ok(_), _) => {}
            (Err(error), _) => split.result = Err(error),
        }
        if split.open > 0 {
            return None;
        }
        self.open.remove(&number).map(|split| (split.requester, split.result))
    }
}
