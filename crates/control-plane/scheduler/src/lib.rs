//! The scheduler: watches nodes and pods, and decides where each pod runs or explains why it
//! cannot.
//!
//! There is no I/O and no clock here. The driver in `kontiki-controller-manager` feeds it objects
//! from the store, proposes its decisions, and reports failed bindings. The semantics and the
//! messages are those of kube-scheduler.
//!
//! A scheduling cycle pops the pod with the highest priority from the `queue`. The `framework`
//! takes the results of node-local `plugins` from its equivalence cache, and runs the other plugins
//! on pod counters that the `cache` keeps up to date. The pod is then assumed on the best node at
//! once, so that hundreds of bindings can go into one proposal. If no node fits, `preemption` looks
//! for victims.

pub mod benchmark;
mod cache;
mod framework;
mod plugins;
mod pod_info;
mod preemption;
mod queue;
mod scheduler;

pub use cache::devices::{ClaimUpdate, ExtendedClaim};
pub use cache::workloads::Owner;
pub use framework::Plugin;
pub use framework::profile::{Profile, ScoringStrategy};
pub use plugins::registry::{PLUGINS, ProfileError};
pub use pod_info::source::{PodHeader, PodSource};
pub use scheduler::Scheduler;
pub use scheduler::event_handlers::{Object, WATCHED_RESOURCES};
pub use scheduler::report::{FilterFailure, NodeReport, Report};
pub use scheduler::schedule_one::{Decision, FailureReason, PodRef};
