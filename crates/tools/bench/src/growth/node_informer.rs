//! The stage that measures the start of an informer of one node's pods, among few and among many
//! pods of other nodes. An operation lasts until the informer has all its pods.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::sampler::{Cost, Sampler, compare};
use super::{Context, DEFAULT_COUNT, PODS_PER_NODE, Rows};
use crate::informer::streaming::{Informer, SharedConnection, Totals, pods_of_node};
use crate::load::{self, json_bytes};
use crate::params::BenchParams;
use crate::simulated::{Behaviour, Link, node_name};
use crate::workloads::standalone_pod;

const PODS: usize = 200_000;
const FACTOR: usize = 100;
/// The number of pods that share labels and spec.
const PODS_PER_APP: usize = 20;
/// An informer is much cheaper than a write, so it takes more of them to exceed the noise of the
/// servers' idle usage.
const INFORMERS_PER_SAMPLE: usize = 10;

/// The number of pods at the larger size.
pub fn n_pods(load: &BenchParams) -> usize {
    load.scale.informer_pods.unwrap_or(load.in_proportion(PODS, DEFAULT_COUNT))
}

pub async fn run(context: &Context<'_>, label: &'static str) -> Result<Rows> {
    let progress = context.progress;
    let n_large = n_pods(context.load);
    let n_small = n_large.div_ceil(FACTOR).max(PODS_PER_NODE.min(n_large));
    // Starting the pods would double the time of the set-up.
    context.fleet.set_behaviour(Behaviour::Idle);
    load::create_namespace(context.load, context.namespace).await?;
    progress.phase("creating few pods", grow(context, 0..n_small)).await?;
    let small = measure(context, label, n_small).await?;
    progress.phase("creating many pods", grow(context, n_small..n_large)).await?;
    let large = measure(context, label, n_large).await?;
    let mut row = compare(&small, &large);
    row.extend([("smallPods", n_small as f64), ("largePods", n_large as f64)]);
    Ok(vec![(label, row)])
}

/// Adds these pods, and the nodes that they fill one after another.
async fn grow(context: &Context<'_>, pods: Range<usize>) -> Result<()> {
    let nodes = pods.start.div_ceil(PODS_PER_NODE)..pods.end.div_ceil(PODS_PER_NODE);
    context.fleet.attach(nodes, Link::Shared).await?;
    let owner = context.load.namespace.clone();
    let path = format!("/api/v1/namespaces/{}/pods", context.namespace);
    let request = move |idx: usize| {
        let mut pod = standalone_pod(&format!("bench-{idx}"), idx / PODS_PER_APP);
        pod["spec"]["nodeName"] = node_name(&owner, idx / PODS_PER_NODE).into();
        ("POST", path.clone(), json_bytes(&pod))
    };
    load::fill(context.load, pods, Arc::new(request)).await
}

async fn measure(context: &Context<'_>, label: &str, n_pods: usize) -> Result<Cost> {
    let load = context.load;
    let connection = &Arc::new(SharedConnection::new(Arc::from([load.client.clone()]), 0));
    let totals = &Arc::new(Totals::new(1));
    let n_expected = PODS_PER_NODE.min(n_pods);
    let n_full_nodes = n_pods / n_expected;
    let start_informer = |idx: usize| async move {
        let selection = pods_of_node(&node_name(&load.namespace, idx % n_full_nodes));
        let mut informer = Informer::new(Arc::clone(connection), selection, Arc::clone(totals));
        let n_received = informer.open().await?.n_initial_events;
        ensure!(n_received == n_expected, "an informer got {n_received} pods, not {n_expected}");
        Ok(())
    };
    let mut sampler = Sampler::new(&load.processes, context.n_samples).await;
    let indexes = 0..context.n_samples * INFORMERS_PER_SAMPLE;
    // Reads cause no background work, so they need no pause.
    sampler.measure(context.progress, label, indexes, Duration::ZERO, start_informer).await
}
