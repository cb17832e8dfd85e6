//! Outages of the switch and of disks, with real daemons: I/O waits and continues by itself, unless
//! something ends the wait (docs/reference/timeouts.md).

mod failures;
mod pauses;
mod support;
