//! The data threads: one per pool, each with an io_uring and a port. A thread owns its pool's store,
//! and the engines, front-ends and connections of the attached volumes that have a replica there.
//! The first thread also runs those without a local replica, and exists even without a pool.
//!
//! The I/O path takes no lock and never hands a request to another thread. The control plane sends
//! commands through [`DataHandle`] and receives [`DataEvent`]s. The state machines (`store`,
//! `engine`, `flow`) make all decisions, and this crate only carries them out.
//!
//! ```text
//! front-end ──BlockOp──▶ engine ──Request──▶ (this thread) store ──▶ ring: disk
//!     ▲                    │ ╰────Request──▶ connection ──▶ ring: socket ─ ─ ▶ another node's store
//!     ╰────BlockResult─────╯
//! ```
//!
//! `thread` holds the event loop and only routes between the parts, each of which owns its state.
//! It takes its I/O and its clock as a [`hostio::Ring`], so the simulator runs all of this crate but TLS.
//! A panic fails only the pool, volume or connection whose code was running (`thread/part.rs`).
//!
//! | module | state |
//! |---|---|
//! | `context` | shared by all parts: ring, time, work queue, alarm, sessions with the store |
//! | `local_store` | the store and its disk operations |
//! | `net` | the data port, connections, TLS, authorization and flow control |
//! | `volumes` | engines, their links to replicas, rate limits and encryption |
//! | `frontends` | FUSE, ublk and NBD servers |
//! | `sealers` | seal requests that fence another node's engine |
#![forbid(unsafe_code)]

mod alarm;
mod boot_file;
mod command;
mod context;
mod directory;
mod frontends;
mod grants;
mod handle;
mod linger;
mod link;
mod local_store;
mod meter;
mod net;
mod observer;
mod owner;
#[cfg(test)]
mod planted;
mod pool;
mod pool_thread;
mod sealers;
mod thread;
mod trend;
mod volumes;
mod write_back_log;

pub use boot_file::BootFile;
pub use command::{
    Answer, Command, DataError, DataEvent, Diversion, EngineSpec, SnapshotJob, Victim,
};
pub use directory::Directory;
pub use grants::{Grants, Verdict};
pub use handle::{DataHandle, Responder, start};
pub use meter::{Counts, IoStatistics, LATENCY_BOUNDS, Statistics};
pub use observer::Observer;
pub use pool::{
    DataConfig, Disk, OpenPool, PoolDevice, PoolError, existing_pool, init_pool, listen,
    open_read_only, pool_id, retry_while_in_use, wipe_pool,
};
pub use pool_thread::PoolThread;
pub use thread::{Endpoints, Thread};
pub use trend::Latency;
pub use volumes::{DeviceInfo, Volumes};
pub use write_back_log::WriteBackLog;
