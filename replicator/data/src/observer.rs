//! Shows the simulator's checkers what a thread's state machines decide.

use crate::volumes::Volumes;
use types::{Panic, VolumeId};

/// Sees each input before it is handled, and each output before it is carried out. It can change neither.
/// A ring implements it, so that it sees them in order with the I/O that they cause. The daemon's ring
/// keeps the empty defaults, which generate no code.
pub trait Observer {
    /// Whether the thread checks its invariants after each turn, which visits every volume and connection.
    const CHECKS_INVARIANTS: bool = cfg!(test);

    fn store_input(&mut self, _: &store::Input) {}

    fn store_outputs(&mut self, _: &[store::Output]) {}

    fn engine_input(&mut self, _: VolumeId, _: &engine::Input) {}

    /// Called after each step of an engine, also if that had no outputs.
    fn engine_outputs(&mut self, _: VolumeId, _: &[engine::Output], _: &Volumes) {}

    /// The thread has caught a panic, and is about to discard the part that had it.
    fn panicked(&mut self, _: &Panic) {}
}
