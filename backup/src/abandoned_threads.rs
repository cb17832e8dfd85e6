//! Keeps a harmless panic of `rustic_core` from the user's terminal.
//!
//! A prune reads trees on several threads. When one read fails, the prune returns that error and drops
//! the channel of the other threads, which then panic on their next send. Those threads only read, and
//! their results are no longer needed.

use std::panic::{self, PanicHookInfo};
use std::sync::Once;

fn is_abandoned_reader(panic: &PanicHookInfo) -> bool {
    let file = panic.location().map_or("", |location| location.file());
    let message = panic.payload_as_str().unwrap_or_default();
    file.contains("rustic_core") && file.ends_with("tree.rs") && message.contains("SendError")
}

/// From now on, this process does not print that panic. All other panics are printed as before.
pub(crate) fn hide_their_panics() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if !is_abandoned_reader(panic) {
                print(panic);
            }
        }));
    });
}
