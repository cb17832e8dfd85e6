//! Outages of the switch and of disks, with real daemons: I/O waits and continues by itself, unless
//! something ends the wait (docs/failover.md).

mod failures;
mod pauses;
mod support;
