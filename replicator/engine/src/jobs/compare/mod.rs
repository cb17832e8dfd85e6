//! Compares all in-sync replicas, either on demand or gradually in the background scrub.

mod comparison;
mod scrub;

pub use comparison::{
    Comparer, abandon, answered, on_demand, range_granted, region_failed, repair_cut_short,
    repair_ended, scrub_if_due,
};
