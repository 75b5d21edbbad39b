//! Finds the processes of a cluster, and asks each for its status.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Node;
use kontiki_apimachinery::version::runs_stock_kubelet;
use kontiki_base::retry::Policy;
use kontiki_client::typed::{is_node_ready, name_of};
use kontiki_proto::cluster::{Process, ProcessReach, ProcessRole, ProcessStatus};

use super::cluster::{CONCURRENT_CALLS, Cluster, Error, RETRY_TIMEOUT, Target, retry};

/// How long processes are waited for that may be restarting or reconnecting. Their longest back-off
/// is 10 s.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(12);
const PAUSE: Duration = Duration::from_millis(300);

pub struct Found {
    pub target: Target,
    pub status: Result<ProcessStatus, Absence>,
}

/// Why a process cannot take part in the upgrade.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Absence {
    #[error("it is too old for this command and needs an upgrade by hand")]
    Outdated,
    #[error("it is not ready")]
    NotReady,
    #[error("{0}")]
    Unreachable(String),
}

/// All replicas, then gateways, then nodes. Only those that `only` selects are waited for.
pub async fn find(cluster: &Cluster, only: &[String]) -> Result<Vec<Found>, Error> {
    let look_with_retry = || retry(RETRY_TIMEOUT, async || look(cluster).await);
    let is_settled = |it: &Found| it.status.is_ok() || !it.target.is_selected(only);
    let mut found = look_with_retry().await?;
    // A process hashes its binary for its first response, which can time out on a slow machine.
    // The time limit therefore only starts after the first attempt.
    let mut attempts = Policy::within(RECONNECT_TIMEOUT, PAUSE).start();
    attempts.next().await;
    while !found.iter().all(is_settled) && attempts.next().await {
        found = look_with_retry().await?;
    }
    Ok(found)
}

async fn look(cluster: &Cluster) -> Result<Vec<Found>, Error> {
    let mut is_ready = BTreeMap::new();
    let visit = |node: Node| {
        if !runs_stock_kubelet(&node) {
            is_ready.insert(name_of(&node).to_owned(), is_node_ready(&node));
        }
    };
    cluster.visit_nodes(visit).await?;
    let listed = cluster.list("").await?.into_iter();
    let (nodes, mut processes): (Vec<Process>, Vec<Process>) =
        listed.partition(|it| it.role() == ProcessRole::Node);
    let mut connected: BTreeMap<String, Process> =
        nodes.into_iter().map(|it| (it.name.clone(), it)).collect();
    // A node that is ready without being connected for upgrades is too old to support them.
    processes.extend(is_ready.keys().map(|name| {
        connected.remove(name).unwrap_or_else(|| Process {
            role: ProcessRole::Node.into(),
            name: name.clone(),
            reach: ProcessReach::Outdated.into(),
            ..Process::default()
        })
    }));
    let ask = async |process: Process| {
        let is_down = process.role() == ProcessRole::Node && !is_ready[&process.name];
        let reach = process.reach();
        let target = Target::new(process);
        let status = match reach {
            _ if is_down => Err(Absence::NotReady),
            ProcessReach::Outdated => Err(Absence::Outdated),
            ProcessReach::Connected => match cluster.status(&target).await {
                Ok(status) if status.ready && !status.restarting => Ok(status),
                Ok(_) => Err(Absence::NotReady),
                Err(error) => Err(Absence::Unreachable(error.to_string())),
            },
            _ => Err(Absence::Unreachable("it does not respond".into())),
        };
        Found { target, status }
    };
    let found = futures::stream::iter(processes).map(&ask);
    Ok(found.buffered(CONCURRENT_CALLS).collect().await)
}
