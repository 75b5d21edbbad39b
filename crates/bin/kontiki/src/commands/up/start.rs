//! Starts the processes of a local cluster that do not run, and waits until it is ready.
//!
//! The cluster may have changed since it was created: replicas may have been removed or left behind
//! by a recovery, and nodes deleted or revoked. So the settings list the processes that could run,
//! and the cluster's state decides which are started.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use k8s_openapi::api::core::v1::Node;
use kontiki_apiserver::authn::revocation::NODE_PREFIX;
use kontiki_base::clock::SystemClock;
use kontiki_base::cluster_id::generation;
use kontiki_base::retry::Policy;
use kontiki_client::api::ApiClient;
use kontiki_client::config::ClientConfig;
use kontiki_client::typed::{heartbeat_ms, is_node_ready};
use kontiki_client::{grpc, kubeconfig};
use kontiki_io::output::{self, Progress};
use kontiki_local::containers::Containers;
use kontiki_local::layout::Layout;
use kontiki_local::process::{self, Process, RELAY};
use kontiki_local::settings::{Settings, loopback};
use kontiki_local::words::counted;
use kontiki_local::{clusters, configs};
use kontiki_pki::Authority;
use kontiki_proto::cluster::revocation_service_client::RevocationServiceClient;
use kontiki_proto::cluster::{GetStatusRequest, GetStatusResponse, ListRevocationsRequest};
use tokio::time::{Instant, timeout};

use super::storage_class;
use crate::commands::down;
use crate::commands::local::identity;

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Timeout of one readiness check. A replica that waits for its peers accepts connections but does
/// not respond.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the other replicas get to form a cluster after one has exited. The exit is harmless if
/// that replica is no longer a member.
const EXIT_GRACE: Duration = Duration::from_secs(10);
/// The last object that controllers create in a new cluster, because its CRD has to be established
/// first.
const GATEWAY_CLASS: &str = "/apis/gateway.networking.k8s.io/v1/gatewayclasses/kontiki";

pub struct Start<'a> {
    pub layout: &'a Layout,
    pub settings: &'a Settings,
    pub authority: &'a Authority,
    pub is_new: bool,
    pub progress: Progress,
    /// The processes that did not run before.
    pub started: Vec<Process>,
}

struct Replica {
    id: u64,
    process: Process,
    client: ClientConfig,
}

impl Start<'_> {
    pub async fn run(&mut self) -> Result<()> {
        let has_nodes = self.settings.nodes > 0;
        let mut processes = Vec::new();
        if has_nodes && let Some(containers) = Containers::of(self.settings) {
            processes.push(self.node_network(&containers).await?);
        }
        let client = kubeconfig::read(&self.layout.kubeconfig())?;
        processes.extend(self.control_plane(&client).await?);
        if has_nodes {
            self.nodes(&client, processes).await?;
            // An admission webhook may not run yet, and must not keep the cluster from starting.
            if let Err(error) = storage_class::create_once(self.layout, &client).await {
                output::warn(&format!("{error:#} (the next start tries again)"));
            }
        }
        Ok(())
    }

    /// Returns whether the process was started.
    fn ensure(&mut self, process: &Process, subcommand: &str) -> Result<bool> {
        let is_started = process.ensure(subcommand)?;
        if is_started {
            self.started.push(process.clone());
        }
        Ok(is_started)
    }

    /// Prepares the engine for nodes in containers, and returns the relay.
    async fn node_network(&mut self, containers: &Containers) -> Result<Process> {
        let layout = self.layout;
        self.progress.begin("node image");
        let image = containers.ensure_image().await?;
        self.progress.end("ready");
        self.progress.begin("node network");
        let address = match containers.address().await? {
            Some(address) => address,
            None => {
                // After a restart of the engine or the machine, the nodes' remaining containers
                // belong to a network that no longer exists.
                if containers.has_containers().await? {
                    down::stop_all(layout, Process::is_node).await?;
                    down::remove_containers(layout, down::Cleanup::default()).await?;
                }
                containers.start_network(&image).await?
            }
        };
        let pod_api = Some(SocketAddr::from((address, self.settings.port)));
        if configs::pod_relay(layout) != pod_api {
            down::stop_all(layout, Process::is_server).await?;
            configs::write(layout, self.settings, pod_api)?;
        }
        let relay = Process::new(layout, RELAY);
        self.ensure(&relay, "local relay")?;
        self.progress.end(&address.to_string());
        Ok(relay)
    }

    /// Returns the processes of the replicas that are members.
    async fn control_plane(&mut self, client: &ClientConfig) -> Result<Vec<Process>> {
        self.progress.begin("control plane");
        let all = (1..).zip(&self.settings.server_ports).map(|(idx, (api, _))| Replica {
            id: u64::from(idx),
            process: Process::new(self.layout, &Settings::server_name(idx)),
            client: client.at(&loopback(*api).to_string()),
        });
        let mut replicas: Vec<Replica> = all.collect();
        // Replicas from before a recovery or a restore could form a second cluster at the same
        // port.
        let current = newest_generation(self.layout, self.settings.servers);
        self.keep(&mut replicas, &current, "has the data from before a recovery or restore")
            .await?;
        for replica in &mut replicas {
            // After a new join or a restore, the id differs from the number in the replica's name.
            if let Some(stored) = identity(self.layout, &replica.process.name) {
                replica.id = stored.replica_id;
            }
            self.ensure(&replica.process, "server")?;
        }
        let members = self.members(&replicas).await?;
        self.keep(&mut replicas, &members, "was removed from the cluster").await?;

        let processes: Vec<Process> = replicas.iter().map(|it| it.process.clone()).collect();
        let shared = ApiClient::new(client)?;
        let is_new = self.is_new;
        wait_until(&processes, "the control plane", || async {
            for replica in &replicas {
                if !is_found(&ApiClient::new(&replica.client).ok()?, "/readyz").await {
                    return None;
                }
            }
            // Users of an existing cluster may have deleted the GatewayClass.
            let has_class = !is_new || is_found(&shared, GATEWAY_CLASS).await;
            (has_class && is_found(&shared, "/readyz").await).then_some(())
        })
        .await?;
        self.progress.end(&format!("{} ready", counted(replicas.len(), "replica")));
        Ok(processes)
    }

    /// Stops the replicas whose ID is not in `ids`, and removes them from `replicas`. Their data is
    /// kept.
    async fn keep(
        &mut self,
        replicas: &mut Vec<Replica>,
        ids: &BTreeSet<u64>,
        reason: &str,
    ) -> Result<()> {
        for Replica { process, .. } in replicas.extract_if(.., |it| !ids.contains(&it.id)) {
            process.stop().await?;
            self.progress.note(&format!("{} {reason}, and stays stopped", process.name));
        }
        Ok(())
    }

    /// Returns the IDs of the members, as reported by the first replica that is ready.
    async fn members(&self, replicas: &[Replica]) -> Result<BTreeSet<u64>> {
        let begun = Instant::now();
        let mut attempts = Policy::within(READY_TIMEOUT, POLL_INTERVAL).start();
        while attempts.next().await {
            let asking = replicas.iter().map(|it| Box::pin(status_if_ready(&it.client)));
            if let Ok(Ok((status, _))) =
                timeout(CHECK_TIMEOUT, futures::future::select_ok(asking)).await
            {
                return Ok(status.members.iter().map(|member| member.id).collect());
            }
            process::reap();
            let mut exits: Vec<_> =
                replicas.iter().filter_map(|it| it.process.check_running().err()).collect();
            let should_give_up =
                self.is_new || exits.len() == replicas.len() || begun.elapsed() > EXIT_GRACE;
            if should_give_up && !exits.is_empty() {
                return Err(exits.remove(0));
            }
        }
        bail!(
            "the control plane did not become ready in {} s. If you have added replicas yourself, \
             start them too. Otherwise, see `kontiki logs{}`.",
            READY_TIMEOUT.as_secs(),
            clusters::flag(self.layout)
        )
    }

    async fn nodes(&mut self, config: &ClientConfig, mut processes: Vec<Process>) -> Result<()> {
        self.progress.begin("nodes");
        // Only the leader and the replica with a node's session know its heartbeats, and the shared
        // port may lead to neither.
        let mut clients = vec![ApiClient::new(config)?];
        for (api, _) in &self.settings.server_ports {
            clients.push(ApiClient::new(&config.at(&loopback(*api).to_string()))?);
        }
        let (revoked, revision) = wait_until(&processes, "the control plane", || async {
            revocations(config).await.ok()
        })
        .await?;
        let subcommand = self.settings.containers.as_ref().map_or("agent", |_| "local node");
        let mut nodes = Vec::new();
        for name in (1..=self.settings.nodes).map(Settings::node_name) {
            let agent = Process::new(self.layout, &name);
            if revoked.contains(&format!("{NODE_PREFIX}{name}")) {
                agent.stop().await?;
                configs::reissue_node(self.layout, self.authority, &name, revision)?;
            }
            // Restart the agent if its Node was deleted, because an agent only registers its Node
            // when it connects.
            let node = clients[0].get(&format!("/api/v1/nodes/{name}")).await;
            if node.is_ok_and(|response| response.code == 404) {
                agent.stop().await?;
            }
            // The stored Node may still be Ready from the previous run, so wait for a new
            // heartbeat. Heartbeats have whole seconds.
            let now_ms = SystemClock::shared().unix_ms() / 1000 * 1000;
            let is_started = self.ensure(&agent, subcommand)?;
            nodes.push((name, if is_started { now_ms } else { 0 }));
            processes.push(agent);
        }
        wait_until(&processes, "the nodes", || async {
            let asking = clients.iter().map(|it| Box::pin(ensure_ready(it, &nodes)));
            futures::future::select_ok(asking).await.ok().map(drop)
        })
        .await?;
        self.progress.end(&format!("{} ready", self.settings.nodes));
        Ok(())
    }
}

/// Returns the IDs of the replicas whose data is from the latest recovery or restore. If there has
/// been none, these are all replicas.
fn newest_generation(layout: &Layout, n_servers: u32) -> BTreeSet<u64> {
    let of = |idx: &u32| {
        identity(layout, &Settings::server_name(*idx)).map_or(0, |it| generation(&it.cluster_id))
    };
    let newest = (1..=n_servers).map(|idx| of(&idx)).max();
    (1..=n_servers).filter(|idx| Some(of(idx)) == newest).map(u64::from).collect()
}

async fn status_if_ready(config: &ClientConfig) -> Result<GetStatusResponse> {
    ensure!(is_found(&ApiClient::new(config)?, "/readyz").await, "the replica is not ready");
    grpc::call(grpc::cluster(config).await?.get_status(GetStatusRequest {})).await
}

/// The names whose certificates have been revoked, and a revision after all these revocations.
async fn revocations(config: &ClientConfig) -> Result<(BTreeSet<String>, u64)> {
    let mut service = grpc::connect(config, RevocationServiceClient::with_origin).await?;
    let listed = match service.list_revocations(ListRevocationsRequest {}).await {
        Ok(response) => response.into_inner().revocations,
        // Replicas of an older version may still run.
        Err(status) if status.code() == tonic::Code::Unimplemented => Vec::new(),
        Err(status) => return Err(grpc::status_error(status)),
    };
    let names = listed.into_iter().map(|it| it.name).collect();
    Ok((names, status_if_ready(config).await?.revision))
}

async fn is_found(client: &ApiClient, path: &str) -> bool {
    let response = client.get(path).await;
    response.is_ok_and(|response| response.code == 200)
}

/// Fails unless each node is ready and has sent a heartbeat since the time that is paired with its
/// name.
async fn ensure_ready(client: &ApiClient, nodes: &[(String, u64)]) -> Result<()> {
    for (name, since_ms) in nodes {
        // Nodes are read one by one, because lists do not include heartbeats.
        let node = client.get(&format!("/api/v1/nodes/{name}")).await?;
        ensure!(is_ready(&node.decode::<Node>()?, *since_ms), "{name} is not ready");
    }
    Ok(())
}

fn is_ready(node: &Node, heartbeat_since_ms: u64) -> bool {
    is_node_ready(node) && heartbeat_ms(node) >= heartbeat_since_ms
}

/// Polls until `check` succeeds. Fails if a process exits or the timeout expires.
async fn wait_until<T, F>(processes: &[Process], what: &str, check: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Option<T>>,
{
    let mut attempts = Policy::within(READY_TIMEOUT, POLL_INTERVAL).start();
    while attempts.next().await {
        if let Ok(Some(found)) = timeout(CHECK_TIMEOUT, check()).await {
            return Ok(found);
        }
        process::reap();
        for process in processes {
            process.check_running()?;
        }
    }
    let seconds = READY_TIMEOUT.as_secs();
    bail!("{what} did not become ready in {seconds} s. The logs may show why.")
}

#[cfg(test)]
mod tests {
    use kontiki_apimachinery::time;
    use kontiki_client::typed::Decode as _;
    use kontiki_config::identity::{IDENTITY, Identity};
    use serde_json::json;

    use super::*;

    #[test]
    fn only_replicas_of_the_latest_recovery_start() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        assert_eq!(newest_generation(&layout, 3), [1, 2, 3].into());
        for (idx, cluster_id) in [(1, "c+5-0a"), (2, "c+7-0b")] {
            let data = layout.data(&Settings::server_name(idx));
            std::fs::create_dir_all(&data).unwrap();
            let identity =
                Identity { cluster_id: cluster_id.into(), replica_id: idx.into(), joined: false };
            kontiki_config::save(&data.join(IDENTITY), &identity).unwrap();
        }
        assert_eq!(newest_generation(&layout, 3), [2].into());
    }

    #[test]
    fn ready_condition_from_previous_run_does_not_count() {
        let node = json!({"status": {"conditions": [
            {"type": "Ready", "status": "True", "lastHeartbeatTime": "2026-12-22T12:00:00Z"}]}});
        let node = Node::decode(&node).unwrap();
        for (since, is_enough) in
            [("", true), ("2026-12-22T12:00:00Z", true), ("2026-12-22T12:00:01Z", false)]
        {
            let since_ms = time::parse(since).unwrap_or(0);
            assert_eq!(is_ready(&node, since_ms), is_enough, "{since}");
        }
    }
}
