//! The mutating admission webhook that places new pods near their volumes, as STORK does for
//! Portworx (docs/internals/decisions/placement.md).
//!
//! The API server calls it for every new pod with a claim. If one of the pod's volumes is in use on
//! a node that is up, the pod can run only there and is pinned to that node. Any other pod gets a
//! preference for nodes with an in-sync replica. A pod's affinity is immutable, so a pending pod
//! whose pin has become wrong is deleted and recreated (`reschedule`). A new pod that could not
//! fail over gets an Event (`warnings`).
//!
//! No pod depends on the webhook: without a response within one second, Kubernetes schedules the
//! pod as usual.
//!
//! The same server makes the drain of a node wait while the cluster needs it (`drain`, `guard`), and
//! holds the pods of a claim that is being moved (`hold`).
//!
//! The server runs in `holdfast-web`, which may delete no pod but a guard. The loops that delete stuck
//! pods and create guards therefore run beside the failover controller.
#![forbid(unsafe_code)]

mod admission;
mod advice;
mod bounded;
mod certificate;
mod drain;
mod fit;
mod guard;
mod hold;
mod reschedule;
mod review;
mod scheduler;
mod server;
mod warnings;

pub use drain::Drains;
pub use guard::run_guard;
pub use server::{Placement, ServeError};

/// The webhook ignores a pod whose annotation has the value [`PLACEMENT_DISABLED`].
const PLACEMENT_ANNOTATION: &str = "holdfast.dev/placement";
const PLACEMENT_DISABLED: &str = "disabled";
/// Name of the MutatingWebhookConfiguration in the chart.
const CONFIGURATION: &str = "holdfast-placement";
