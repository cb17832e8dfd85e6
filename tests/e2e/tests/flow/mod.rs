//! Flow control, fair queues and the buffer budget, on slow links and disks.

mod benchmark;
mod bulk_benchmark;
mod counts;
mod load;
mod overload;
mod round_trips;
