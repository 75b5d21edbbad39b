//! What is wrong with a cluster: the findings that the leader keeps, and that commands, the
//! dashboard, metrics and notifications show.
//!
//! The types are the body of `GET /findings`, so fields may be added but not renamed or removed.
//!
//! The public modules hold the reasoning that the leader's checks share with `kontiki explain`.
//! Each goes from an object, and the related objects that its caller has read, to [`Cause`]s.
//!
//! Not here: the store, I/O, a clock.

pub mod addresses;
pub mod autoscaler;
mod cause;
pub mod claim;
pub mod container;
pub mod cron_job;
mod finding;
pub mod node;
pub mod pod;
mod reason;
mod report;
pub mod service;
pub mod testing;
pub mod workload;

pub use cause::{Cause, LogSource, Lookup};
pub use finding::{Check, Finding, ObjectRef, Remedy, Severity};
pub use reason::{Reason, ReasonName};
pub use report::{Coverage, NOT_CHECKED, Omission, Report};

/// The reasons that this crate declares.
pub fn declared_reasons() -> Vec<&'static Reason> {
    [
        node::REASONS,
        container::REASONS,
        pod::REASONS,
        claim::REASONS,
        workload::REASONS,
        autoscaler::REASONS,
        cron_job::REASONS,
        report::REASONS,
    ]
    .concat()
}
