//! Write throughput and node health when the load exceeds the cluster's capacity.
//!
//! The first phase creates pods as fast as possible, to find the capacity. The second offers three
//! times that rate in an open loop; the run is invalid if the client cannot keep up. Requests come
//! from a ServiceAccount, because administrators are exempt from flow control. The cluster needs
//! nodes: `kontiki agent --hollow N` adds some.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kontiki_base::retry::Policy;
use kontiki_client::https::{Client, Http2Connection};
use serde_json::json;

use super::create_pods::{creates, pod};
use super::load::json_bytes;
use super::nodes;
use super::operations::{Outcome, STREAMS, run_open_loop};
use super::params::{Bench, BenchParams};
use super::report::Results;

/// `--count` is the duration of the overload in seconds.
pub const BENCH: Bench =
    // 30 seconds are three heartbeats of each node. Together, the connections have more streams
    // than flow control has seats and queue slots.
    Bench::new("overload", 30, |load| Box::pin(run_bench(load))).with_connections(200);

/// Writes in the capacity phase, per second of overload.
const CAPACITY_WRITES: usize = 700;
/// Requests in flight in the capacity phase: enough to saturate the server, too few to be
/// throttled.
const CAPACITY_IN_FLIGHT: usize = 256;
/// The offered load as a multiple of the capacity, unless `--rate` is given.
const OVERLOAD_FACTOR: f64 = 3.0;
/// A run is invalid if the client offers less than this fraction of the target rate.
const MIN_OFFERED_FRACTION: f64 = 0.85;
/// The ServiceAccount that writes.
const ACCOUNT: &str = "bench";
/// How long to wait for its RoleBinding to take effect.
const RBAC_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

async fn run_bench(load: &BenchParams) -> Result<Results> {
    let account = account(load).await?;
    let mut connections = Vec::new();
    for _ in 0..load.connections {
        connections.push(account.connect_http2().await?);
    }
    let pods = 0..load.count * CAPACITY_WRITES;
    let next = pods.end;
    let in_flight = CAPACITY_IN_FLIGHT;
    let (capacity, at_capacity) = phase(load, &connections, pods, in_flight, None).await?;
    capacity.check()?;
    let rate = (load.rate).unwrap_or((capacity.rate() * OVERLOAD_FACTOR).ceil() as u32);
    let before = nodes::sample(&load.client).await?;
    let pods = next..next + load.count * rate as usize;
    let n_offered = pods.len();
    let in_flight = load.connections * STREAMS;
    let (overload, under_overload) = phase(load, &connections, pods, in_flight, Some(rate)).await?;
    let nodes = nodes::sample(&load.client).await?.since(&before);
    let offered = n_offered as f64 / overload.elapsed.as_secs_f64() / capacity.rate();
    let target = f64::from(rate) / capacity.rate();
    ensure!(
        offered >= MIN_OFFERED_FRACTION * target,
        "this run is invalid: the client offered {offered:.1} times the capacity, not \
         {target:.1}. Give the client more CPU time or more --connections."
    );
    let relative = vec![("offered", offered), ("taken", overload.rate() / capacity.rate())];
    Ok(Results::default()
        .with_phase("capacity", at_capacity)
        .with_phase("overload", under_overload)
        .with("relative to the capacity", relative)
        .with("nodes", nodes.row()))
}

async fn phase(
    load: &BenchParams,
    connections: &[Http2Connection],
    pods: Range<usize>,
    max_in_flight: usize,
    rate: Option<u32>,
) -> Result<(Outcome, Results)> {
    let request = creates(load, pods.start);
    let meter = load.processes.meter();
    let (writes, drain) =
        run_open_loop(connections, max_in_flight, pods.len(), rate, request).await?;
    let results = meter.finish(writes.done.len()).with("writes", writes.row());
    let results = results.with_failure(writes.first_failure.clone());
    // Outstanding requests must not disturb the next phase.
    drain.await?;
    Ok((writes, results))
}

/// A client that authenticates as a ServiceAccount that may create pods.
async fn account(load: &BenchParams) -> Result<Client> {
    let mut connection = load.client.connect().await?;
    let namespace_path = format!("namespaces/{}", load.namespace);
    let accounts = format!("/api/v1/{namespace_path}/serviceaccounts");
    let bindings = format!("/apis/rbac.authorization.k8s.io/v1/{namespace_path}/rolebindings");
    let account = json!({ "metadata": { "name": ACCOUNT } });
    let binding = json!({
        "metadata": { "name": ACCOUNT },
        "roleRef": {
            "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit",
        },
        "subjects": [{ "kind": "ServiceAccount", "name": ACCOUNT, "namespace": load.namespace }],
    });
    for (path, object) in [(&accounts, account), (&bindings, binding)] {
        connection.create(path, json_bytes(&object)).await?;
    }
    let path = format!("{accounts}/{ACCOUNT}/token");
    let token_request = connection.send("POST", &path, json_bytes(&json!({ "spec": {} })));
    let token = token_request.await?.json()?["status"]["token"].take();
    let token = token.as_str().context("the TokenRequest returned no token")?;
    let client = Client::new(load.client.config().with_token(token))?;
    // The new account and its binding take a moment to become effective.
    let mut connection = client.connect().await?;
    let path = format!("/api/v1/{namespace_path}/pods?dryRun=All");
    let mut attempts = Policy::within(RBAC_TIMEOUT, POLL_INTERVAL).start();
    attempts.next().await;
    loop {
        let result = connection.send("POST", &path, pod(0)).await?.check();
        if result.is_ok() || !attempts.next().await {
            return result.map(|()| client);
        }
    }
}
