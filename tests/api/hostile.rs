//! Malicious and malformed input, one table case each. A case checks the response, that the server
//! stays healthy, and that its memory stays bounded. `KONTIKI_HOSTILE_ROW=N` runs only the cases
//! numbered N.
//!
//! All cases share one server, so that damage from one case shows in the next.

/// Builds a `Case` from an `async fn(&TestServer) -> Result<()>`.
macro_rules! case {
    ($number:literal, $description:literal, $check:ident) => {
        Case::new($number, $description, |server| Box::pin($check(server)))
    };
}

mod admission;
mod auth;
mod bodies;
mod connections;
mod extensions;
mod floods;
mod grpc;
mod join;
mod leaks;
mod lists;
mod nodes;
mod patches;
mod redirects;
mod upgrades;

use std::num::NonZeroU32;
use std::panic::AssertUnwindSafe;
use std::process::Command;

use anyhow::{Context as _, Result, anyhow, ensure};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use nix::sched::{CloneFlags, unshare};
use tokio::runtime::Runtime;

use crate::server::TestServer;

const MIB: u64 = 1 << 20;

/// One kind of hostile input.
pub struct Case {
    /// Related cases share a number.
    pub number: u8,
    pub description: &'static str,
    /// How much the server's resident memory may grow during the case.
    pub memory_bytes: u64,
    /// Sends the input and checks the response.
    pub check: for<'a> fn(&'a TestServer) -> BoxFuture<'a, Result<()>>,
}

impl Case {
    /// A case with the default memory allowance, which is enough for any single request.
    const fn new(
        number: u8,
        description: &'static str,
        check: for<'a> fn(&'a TestServer) -> BoxFuture<'a, Result<()>>,
    ) -> Self {
        Self { number, description, memory_bytes: 96 * MIB, check }
    }

    /// Raises the memory allowance, for cases that open many connections or streams.
    const fn with_memory(self, memory_bytes: u64) -> Self {
        Self { memory_bytes, ..self }
    }
}

const ALL_CASES: &[&[Case]] = &[
    bodies::CASES,
    patches::CASES,
    lists::CASES,
    floods::CASES,
    connections::CASES,
    grpc::CASES,
    nodes::CASES,
    redirects::CASES,
    join::CASES,
    auth::CASES,
    upgrades::CASES,
    admission::CASES,
    extensions::CASES,
    leaks::CASES,
];

async fn run(case: &Case, server: &TestServer) -> Result<()> {
    let before = server.reset_peak_memory()?;
    (case.check)(server).await?;
    let grown = server.peak_bytes()?.saturating_sub(before);
    ensure!(
        grown <= case.memory_bytes,
        "memory grew by {} MiB, more than {} MiB",
        grown / MIB,
        case.memory_bytes / MIB
    );
    server.check_health().await.context("health check after the case")
}

#[test]
fn server_survives_hostile_input() {
    // Some cases name metadata and link-local addresses. Even if the server's guard fails, nothing
    // may reach them, so this thread and all that it starts get a network with only loopback.
    unshare(CloneFlags::CLONE_NEWNET).expect("creating a network namespace needs root");
    let loopback = Command::new("ip").args(["link", "set", "lo", "up"]).status();
    assert!(loopback.unwrap().success());
    Runtime::new().unwrap().block_on(run_all_cases());
}

async fn run_all_cases() {
    let server = TestServer::start(|config| {
        config.allow_loopback_extensions = true;
        // Cases can overflow a small history, and it does not hide other growth of the server's
        // memory.
        config.watch_history_size = Some(lists::HISTORY_MIB);
        config.max_watches = NonZeroU32::new(floods::WATCHES as u32);
    })
    .await;
    let only = std::env::var("KONTIKI_HOSTILE_ROW").ok();
    let mut failures = Vec::new();
    for case in ALL_CASES.iter().copied().flatten() {
        let name = format!("{}: {}", case.number, case.description);
        if only.as_ref().is_some_and(|only| *only != case.number.to_string()) {
            continue;
        }
        eprintln!("case {name}");
        // `eventually` panics on timeout. Catch that, so that the remaining cases still run.
        let outcome = AssertUnwindSafe(run(case, &server)).catch_unwind().await;
        let outcome = outcome.unwrap_or_else(|_| Err(anyhow!("panicked, see above")));
        if let Err(error) = outcome {
            failures.push(format!("{name}: {error:#}"));
        }
    }
    assert!(failures.is_empty(), "\n{}\n", failures.join("\n"));
}
