//! Kills and freezes replicas while the examples write, and checks that each write is stored and
//! seen exactly once. `KONTIKI_GRPC_FAULTS` sets the number of faults.

use std::io::{self, BufRead as _, BufReader, PipeReader, PipeWriter, Write as _};
use std::process::Command;
use std::time::Duration;

use kontiki_local::settings::loopback;
use kontiki_tests::{LocalCluster, env_or, repo_root, wait_for_readyz};
use nix::sys::signal::Signal;
use tokio::time::Instant;

use super::{access, python};

#[path = "../../../examples/grpc/rust/failover.rs"]
#[expect(dead_code, reason = "the test does not call the example's main")]
mod example;

const WRITES_PER_FAULT: usize = 100;

/// Runs `client` while injecting faults. `client` is called with its arguments, its input pipe and
/// its output pipe.
async fn write_under_faults(
    cluster: &LocalCluster,
    client: impl FnOnce(Vec<String>, PipeReader, PipeWriter) + Send + 'static,
) {
    let n_faults = env_or("KONTIKI_GRPC_FAULTS", 2) as usize;
    let (_, ca, token) = access(cluster);
    let mut arguments = vec![ca.display().to_string(), token.display().to_string()];
    arguments.extend(cluster.settings().server_ports.iter().map(|it| loopback(it.0).to_string()));
    let (stdin, mut input) = io::pipe().unwrap();
    let (output, stdout) = io::pipe().unwrap();
    let client = std::thread::spawn(move || client(arguments, stdin, stdout));
    let mut seen = BufReader::new(output).lines();
    let mut longest = Duration::ZERO;
    for round in 0..n_faults {
        // The examples fail over to the next replica, so each fault targets the next replica too.
        let id = round as u32 % 3 + 1;
        let name = format!("server-{id}");
        let signal = [Signal::SIGKILL, Signal::SIGSTOP][round % 2];
        for number in 0..WRITES_PER_FAULT {
            writeln!(input, "{round}-{number}").unwrap();
        }
        for number in 0..WRITES_PER_FAULT {
            let start = Instant::now();
            if number == 10 {
                // Vary the delay, so that the fault hits different phases of a write.
                tokio::time::sleep(Duration::from_millis(round as u64 % 11)).await;
                cluster.signal(&name, signal).await;
            }
            assert_eq!(seen.next().unwrap().unwrap(), format!("{round}-{number}"));
            longest = longest.max(start.elapsed());
        }
        match signal {
            Signal::SIGKILL => cluster.start_server(&name),
            _ => cluster.signal(&name, Signal::SIGCONT).await,
        }
        wait_for_readyz(&cluster.client_for(id)).await;
    }
    drop(input);
    client.join().unwrap();
    let stored = cluster.kubectl().run(&["get", "configmaps", "-l", "writer", "-o", "name"]).await;
    assert_eq!(stored.unwrap().lines().count(), n_faults * WRITES_PER_FAULT);
    println!("the longest time between two events was {longest:?}");
}

fn process(mut command: Command) -> impl FnOnce(Vec<String>, PipeReader, PipeWriter) {
    move |arguments, stdin, stdout| {
        assert!(command.args(arguments).stdin(stdin).stdout(stdout).status().unwrap().success());
    }
}

#[tokio::test]
async fn rust_example_writes_exactly_once() {
    write_under_faults(&LocalCluster::up(3, 0), |arguments, stdin, stdout| {
        example::run(&arguments, BufReader::new(stdin), stdout).unwrap();
    })
    .await;
}

#[tokio::test]
async fn python_example_writes_exactly_once() {
    let cluster = LocalCluster::up(3, 0);
    let mut command = python(&cluster);
    command.arg("examples/grpc/python/failover.py");
    write_under_faults(&cluster, process(command)).await;
}

#[tokio::test]
async fn node_example_writes_exactly_once() {
    let modules = std::env::var("KONTIKI_NODE_GRPC").expect("scripts/test sets KONTIKI_NODE_GRPC");
    let mut command = Command::new("node");
    command.arg(repo_root().join("examples/grpc/node/failover.cjs")).env("NODE_PATH", modules);
    write_under_faults(&LocalCluster::up(3, 0), process(command)).await;
}
