//! Bugs for `thread/tests.rs`. Only this crate's own tests compile this file.

use types::{BlockOp, BlockResult};

/// Data that begin with one of these bytes make that part panic.
pub(crate) const ENGINE_BUG: u8 = 0xE0;
pub(crate) const STORE_BUG: u8 = 0xE1;
pub(crate) const FRONTEND_BUG: u8 = 0xE2;

pub(crate) fn in_engine(input: &engine::Input) {
    if let engine::Input::Io { op: BlockOp::Write { data, .. }, .. } = input {
        assert!(data.as_slice()[0] != ENGINE_BUG, "engine bug");
    }
}

pub(crate) fn in_store(input: &store::Input) {
    if let store::Input::Request { request: wire::Request::Write { data, .. }, .. } = input {
        assert!(data.as_slice()[0] != STORE_BUG, "store bug");
    }
}

pub(crate) fn in_frontend(result: &BlockResult) {
    if let Ok(Some(data)) = result {
        assert!(data.as_slice()[0] != FRONTEND_BUG, "front-end bug");
    }
}
