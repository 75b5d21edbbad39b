//! The command line: one file for each command.

use anyhow::Result;
use clap::{Parser, Subcommand};

pub mod agent;
pub mod apply;
pub mod bench;
pub mod certificates;
pub mod completion;
pub mod compose;
pub mod debug;
pub mod diff;
pub mod down;
pub mod encryption;
pub mod explain;
pub mod gateway;
pub mod history;
pub mod image;
pub mod member;
pub mod plan;
pub mod server;
pub mod snapshot;
pub mod status;
pub mod token;
pub mod undo;
pub mod up;
pub mod version;

/// Kontiki: a highly available container orchestrator that speaks the Kubernetes API.
#[derive(Debug, Parser)]
#[command(name = "kontiki", version = version::CLIENT, about, max_term_width = 100)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a cluster on this machine
    Up(up::Args),
    /// Stop the cluster of this machine
    Down(down::Args),
    /// Run one replica of the control plane
    Server(server::Args),
    /// Run a stateless REST gateway in front of the replicas
    Gateway(gateway::Args),
    /// Run one node
    Agent(agent::Args),
    /// Explain why a pod or the pods of a workload do not run, or why they run where they do
    Explain(explain::Args),
    /// Show what applying files would change, and where new pods would run
    Plan(plan::Args),
    /// Create or change the objects in files
    Apply(apply::Args),
    /// Show replicas, nodes and pods of a cluster
    Status(status::Args),
    /// Show the recent versions of an object
    History(history::Args),
    /// Show what has changed in an object since a revision
    Diff(diff::Args),
    /// Restore an earlier version of an object, even if it was deleted
    Undo(undo::Args),
    /// Run a Compose file on the cluster
    Compose(compose::Args),
    /// List, add, promote and remove replicas
    Member(member::Args),
    /// Create, list and delete join tokens
    Token(token::Args),
    /// Save, restore and inspect snapshots
    Snapshot(snapshot::Args),
    /// Show and rotate the keys of encryption at rest
    Encryption(encryption::Args),
    /// Copy images to nodes without a registry
    Image(image::Args),
    /// Show certificates, renew that of a kubeconfig, replace the cluster's certificate authorities
    Certificates(certificates::Args),
    /// Collect status, metrics, logs and configs in one file, without secrets
    Debug(debug::Args),
    /// Measure a cluster; works against any Kubernetes API server
    Bench(bench::Args),
    /// Print what a shell needs to complete commands and flags
    Completion(completion::Args),
    /// Show the versions of this program and of the cluster
    Version(version::Args),
}

impl Cli {
    /// Runs the chosen command to its end.
    pub fn run(self) -> Result<()> {
        match self.command {
            Command::Up(args) => on_runtime(up::run(args)),
            Command::Down(args) => on_runtime(down::run(args)),
            Command::Server(args) => on_runtime(server::run(args)),
            Command::Gateway(args) => on_runtime(gateway::run(args)),
            Command::Agent(args) => on_runtime(agent::run(args)),
            Command::Explain(args) => on_runtime(explain::run(args)),
            Command::Plan(args) => on_runtime(plan::run(args)),
            Command::Apply(args) => on_runtime(apply::run(args)),
            Command::Status(args) => on_runtime(status::run(args)),
            Command::History(args) => on_runtime(history::run(args)),
            Command::Diff(args) => on_runtime(diff::run(args)),
            Command::Undo(args) => on_runtime(undo::run(args)),
            Command::Compose(args) => on_runtime(compose::run(args)),
            Command::Member(args) => on_runtime(member::run(args)),
            Command::Token(args) => on_runtime(token::run(args)),
            Command::Snapshot(args) => on_runtime(snapshot::run(args)),
            Command::Encryption(args) => on_runtime(encryption::run(args)),
            Command::Image(args) => on_runtime(image::run(args)),
            Command::Certificates(args) => on_runtime(certificates::run(args)),
            Command::Debug(args) => on_runtime(debug::run(args)),
            Command::Bench(args) => on_runtime(bench::run(args)),
            Command::Completion(args) => completion::run(&args),
            Command::Version(args) => on_runtime(version::run(args)),
        }
    }
}

fn on_runtime(work: impl Future<Output = Result<()>>) -> Result<()> {
    // One crypto provider for every TLS connection of the process.
    let _ = rustls::crypto::ring::default_provider().install_default();
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?
        .block_on(work)
}
