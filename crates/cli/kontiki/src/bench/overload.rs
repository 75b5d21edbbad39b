//! More writes than a cluster can take: how many of those that it could it still takes, and whether its nodes are heard.
//!
//! First as many pods are created as the cluster takes, which is its capacity. Then three times as many are sent a second,
//! whatever becomes of the earlier ones, as by many clients that know nothing of each other; a run in which the client cannot do
//! that is invalid. They come from a ServiceAccount: servers refuse nothing to administrators, whom flow control exempts. Nodes
//! are to be there beforehand: `kontiki agent --hollow N` makes some.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::FutureExt as _;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::create_pods::{creates, pod};
use super::load::{self, json_bytes};
use super::operations::{Outcome, STREAMS, offer};
use super::{Bench, Figures, Load, nodes};
use crate::https::{Client, Multiplexed};
use crate::kubeconfig::Access;

/// The measurement. Its count is the seconds of the overload.
pub const BENCH: Bench = Bench {
    name: "overload",
    // Three heartbeats of each node.
    default_count: 30,
    // With all their streams, they carry more than flow control seats and lets wait.
    default_connections: 200,
    run: |load| load::in_namespace(load, |load| measured(load).boxed()),
};

/// Writes that tell the capacity, for each second of the overload.
const CAPACITY_WRITES: usize = 700;
/// How many of them wait for an answer at once: many, and few enough that none is refused.
const CAPACITY_WAITING: usize = 256;
/// What is to be offered, in capacities, unless a rate is given.
const TIMES: f64 = 3.0;
/// The part of what is to be offered that has to be, or the run is invalid.
const LEAST_PART: f64 = 0.85;
/// Name of the account that writes.
const ACCOUNT: &str = "bench";
/// Longest wait until it may, and between two tries.
const RIGHTS_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

async fn measured(load: &Load) -> Result<Figures> {
    let account = account(load).await?;
    let mut connections = Vec::new();
    for _ in 0..load.connections {
        connections.push(account.connect_many().await?);
    }
    let pods = 0..load.count * CAPACITY_WRITES;
    let (next, waiting) = (pods.end, CAPACITY_WAITING);
    let (capacity, at_capacity) = phase(load, &connections, pods, waiting, None).await?;
    capacity.check()?;
    let rate = (load.rate).unwrap_or((capacity.rate() * TIMES).ceil() as u32);
    let before = nodes::look(&load.client).await?;
    let pods = next..next + load.count * rate as usize;
    let (n_offered, waiting) = (pods.len(), load.connections * STREAMS);
    let (overload, under_overload) = phase(load, &connections, pods, waiting, Some(rate)).await?;
    let nodes = nodes::look(&load.client).await?.since(&before);
    let offered = n_offered as f64 / overload.elapsed.as_secs_f64() / capacity.rate();
    let wanted = f64::from(rate) / capacity.rate();
    ensure!(
        offered >= LEAST_PART * wanted,
        "this run is invalid: the client offered {offered:.1} times the capacity, not {wanted:.1}; \
         it needs more processor time or more --connections"
    );
    let relative = vec![
        ("offered", offered),
        ("taken", overload.rate() / capacity.rate()),
    ];
    let figures = Figures::default().with_phase("capacity", at_capacity);
    let figures = figures.with_phase("overload", under_overload);
    let figures = figures.with("relative to the capacity", relative);
    Ok(figures.with("nodes", nodes.row()))
}

async fn phase(
    load: &Load,
    connections: &[Multiplexed],
    pods: Range<usize>,
    n_waiting: usize,
    rate: Option<u32>,
) -> Result<(Outcome, Figures)> {
    let request = creates(load, pods.start);
    let meter = load.processes.meter();
    let (writes, rest) = offer(connections, n_waiting, pods.len(), rate, request).await?;
    let figures = meter.end(writes.done.len()).with("writes", writes.row());
    let figures = figures.with_failure(writes.first_failure.clone());
    // It is not to disturb what comes next.
    rest.await?;
    Ok((writes, figures))
}

/// A client in the name of a ServiceAccount that may create pods.
async fn account(load: &Load) -> Result<Client> {
    let mut connection = load.client.connect().await?;
    let of_namespace = format!("namespaces/{}", load.namespace);
    let accounts = format!("/api/v1/{of_namespace}/serviceaccounts");
    let bindings = format!("/apis/rbac.authorization.k8s.io/v1/{of_namespace}/rolebindings");
    let account = json!({ "metadata": { "name": ACCOUNT } });
    let binding = json!({
        "metadata": { "name": ACCOUNT },
        "roleRef": {
            "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit",
        },
        "subjects": [{ "kind": "ServiceAccount", "name": ACCOUNT, "namespace": load.namespace }],
    });
    for (path, object) in [(&accounts, account), (&bindings, binding)] {
        let made = connection.send("POST", path, json_bytes(&object)).await?;
        // What an earlier run left serves as well.
        if made.code != 409 {
            made.check()?;
        }
    }
    let path = format!("{accounts}/{ACCOUNT}/token");
    let asked = connection.send("POST", &path, json_bytes(&json!({ "spec": {} })));
    let token = asked.await?.json()?["status"]["token"].take();
    let token = token.as_str().context("the server gives no token")?;
    let client = Client::new(Access {
        identity: None,
        token: Some(token.to_owned()),
        ..load.client.access().clone()
    })?;
    // Servers learn of accounts and rights a moment after they are written.
    let mut connection = client.connect().await?;
    let path = format!("/api/v1/{of_namespace}/pods?dryRun=All");
    let deadline = Instant::now() + RIGHTS_TIMEOUT;
    loop {
        let tried = connection.send("POST", &path, pod(0)).await?.check();
        match tried {
            Err(_) if Instant::now() < deadline => sleep(POLL).await,
            tried => return tried.map(|()| client),
        }
    }
}
