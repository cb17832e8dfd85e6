//! Flow control, fair queues and the buffer budget, on slow links and disks.
#![allow(clippy::unwrap_used)]

mod benchmark;
mod counts;
mod load;
mod overload;
mod round_trips;
