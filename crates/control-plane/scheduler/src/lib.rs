//! The scheduler, without I/O: it is informed about nodes and pods, and decides where pods run or explains why they cannot.
//!
//! Deliberately absent: I/O, clock, writes. The driver (`controller-manager`) feeds it from the store, proposes what
//! it decides, and tells it when a binding failed. Semantics are kube-scheduler's; the words of its explanations too.
//!
//! One decision: `Queue` gives the pod of highest priority; its `Class` knows what node-local plugins say of each
//! node; plugins that look at other pods run in a `Cycle`, on `Counters` that are there already; the best node is
//! reserved in the `Cache` at once, so that hundreds of decisions may go into one proposal.

mod budgets;
mod by_label;
mod cache;
pub mod cases;
mod class;
mod column;
mod counters;
mod counts;
mod decide;
mod devices;
mod evaluate;
mod explain;
mod framework;
mod kinds;
mod labels;
mod node_table;
mod objects;
mod plugins;
mod pod_info;
mod preemption;
mod profile;
mod queue;
mod report;
mod rules;
mod scheduler;
mod sparse;
mod tally;
mod terms;
mod volumes;
mod waiting;
mod workloads;

pub use decide::{Decision, PodRef};
pub use devices::Grant;
pub use framework::{PLUGINS, Plugin};
pub use objects::{Object, RESOURCES};
pub use profile::{Profile, Strategy};
pub use report::{NodeReport, Refusal, Report};
pub use scheduler::Scheduler;
pub use workloads::Owner;
