//! What all commands share in dealing with their user: tables, progress, questions and manuals.

pub mod confirm;
pub(crate) mod manual;
pub mod output;
pub mod progress;
pub(crate) mod user;
