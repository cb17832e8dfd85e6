//! Authentication, authorization and encryption on real nodes under write load
//! (docs/internals/tests/security.md).

mod access_control;
mod certificates;
mod encrypted;
mod fixture;
mod least_privilege;
mod relay;
mod secrets;
