//! Tracks the volume's replicas, keeps links to them, and proposes changes of the ISR.

pub mod isr;
pub mod links;
pub mod replica_set;
mod suspicion;
