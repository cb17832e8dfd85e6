//! Restores, rebuilds and moves go only where there is space and a working data path.

mod clones;
mod data_paths;
mod deleted_volumes;
mod rebalancing;
mod space;
mod support;
