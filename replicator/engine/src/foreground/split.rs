//! Tracks requests that were split into fragments, and completes each when its last fragment
//! completes.

use crate::core::Requester;
use std::collections::BTreeMap;
use types::BlockResult;

struct Split {
    requester: Requester,
    /// The number of fragments still outstanding.
    open: usize,
    /// For a read: the offset and length of the requested bytes within the blocks that are read.
    wanted: (usize, usize),
    result: BlockResult,
}

#[derive(Default)]
pub(super) struct Splits {
    open: BTreeMap<u64, Split>,
    last: u64,
}

impl Splits {
    /// Registers a split request, and returns the requester to use for its fragments.
    pub fn begin(
        &mut self,
        requester: Requester,
        fragments: usize,
        wanted: (usize, usize),
    ) -> Requester {
        self.last += 1;
        self.open.insert(self.last, Split { requester, open: fragments, wanted, result: Ok(None) });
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
        let (skip, len) = split.wanted;
        match result {
            Ok(Some(data)) => split.result = Ok(Some(data.slice(skip..skip + len))),
            Ok(None) => {}
            Err(error) => split.result = Err(error),
        }
        if split.open > 0 {
            return None;
        }
        self.open.remove(&number).map(|split| (split.requester, split.result))
    }
}
