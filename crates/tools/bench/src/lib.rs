//! The benchmarks of `kontiki bench`, one file each. Most use only the public API, so they run
//! against any Kubernetes API server.

// Replaces the printing macros of `std`.
#[macro_use]
extern crate kontiki_io;

pub use disk::syncs_per_s;
pub use growth::operation_names;
pub use params::{Bench, BenchParams, InProcess, Scale};
pub use report::{Report, Results};
pub use runtime::runtime;
pub use usage::{Processes, named_process};

mod cluster;
mod create_pods;
mod disk;
mod election;
mod events;
mod failover;
mod get;
mod growth;
mod grpc;
mod heartbeat;
mod idle;
mod informer;
mod job;
mod list;
mod load;
mod memory;
mod nodes;
mod operations;
mod overload;
mod owners;
mod params;
mod pod_start;
mod progress;
mod raft;
mod reconfigure;
mod replicas;
mod report;
mod rollout;
mod running;
mod runtime;
mod schedule;
mod services;
mod simulated;
mod sites;
mod task;
mod transfer;
mod update_status;
mod usage;
mod watch;
mod workloads;

/// A constant would be compiled again in the crate of the binary, which is optimized for size.
pub static BENCHES: &[Bench] = &[
    create_pods::BENCH,
    get::BENCH,
    grpc::CREATE_PODS,
    grpc::GET,
    failover::BENCH,
    idle::BENCH,
    list::BENCH,
    watch::BENCH,
    memory::BENCH,
    pod_start::BENCH,
    update_status::BENCH,
    raft::BENCH,
    rollout::BENCH,
    running::BENCH,
    heartbeat::BENCH,
    overload::BENCH,
    transfer::BENCH,
    cluster::BENCH,
    election::BENCH,
    growth::BENCH,
    job::BENCH,
];

pub static IN_PROCESS: &[InProcess] = &[schedule::BENCH, services::BENCH];
