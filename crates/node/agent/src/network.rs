//! Keeps the node's routes, Services and NetworkPolicies in line with what the control plane has
//! assigned.
//!
//! `services` translates the objects, and `kontiki-network` programs the kernel.

mod announcements;
mod external_addresses;
#[cfg(test)]
#[cfg(system_tests)]
mod scaling_tests;
pub(crate) mod services;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use ipnet::IpNet;
use kontiki_agent_core::cache::{NetworkDelta, ObjectCache};
use kontiki_agent_core::events::EventRecorder;
use kontiki_agent_core::node::{ClusterSettings, NodeInfo};
use kontiki_apimachinery::meta::POD_NETWORK_ANNOTATION;
use kontiki_base::resources::NODE_SETTINGS;
use kontiki_network::{Error, Features, NodeNetwork, PodNetwork, Result, Warning};
use kontiki_traffic::{DnsConfig, Report, parse_settings};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::network::announcements::Announcements;
use crate::network::services::Slices;
use crate::network::services::nodes::Nodes;
use crate::traffic::Traffic;

/// Changes that arrive within this time are applied together.
const DEBOUNCE: Duration = Duration::from_millis(20);
const RETRY: Duration = Duration::from_secs(5);
/// Interval at which the whole configuration is reapplied, because other programs may remove our
/// rules.
const RESYNC_PERIOD: Duration = Duration::from_secs(60);
/// Interval at which the network is asked whether the machine's links or firewalls have changed.
const POLL_PERIOD: Duration = Duration::from_secs(5);
/// Interval at which Services and NetworkPolicies are applied while a configuration is still
/// running.
const INTERIM_PERIOD: Duration = Duration::from_secs(1);
/// Interval at which the event of a lasting warning is repeated, so that it does not expire.
const WARNING_PERIOD: Duration = Duration::from_secs(1800);

/// Connects the pod network to the assigned objects and to the settings of the cluster.
pub struct NetworkManager {
    pub node: Arc<NodeInfo>,
    pub cache: Arc<ObjectCache>,
    pub pod_network: Arc<dyn PodNetwork>,
    /// Why pods cannot be connected to the network; `None` if they can, or if that is unknown.
    pub error: watch::Sender<Option<String>>,
    events: Arc<EventRecorder>,
    traffic: Arc<Traffic>,
    /// The server to which the cluster's DNS address leads.
    dns_server: Mutex<Option<SocketAddrV4>>,
    settings: Mutex<ClusterSettings>,
    announcements: Announcements,
    nodes: Mutex<Nodes>,
    /// Notified when something that is not an assigned object has changed.
    refreshed: Notify,
    /// Held while NetworkPolicies are evaluated and applied, so that an older result never
    /// overwrites a newer one.
    policy_lock: tokio::sync::Mutex<()>,
}

impl NetworkManager {
    pub fn new(
        node: Arc<NodeInfo>,
        cache: Arc<ObjectCache>,
        events: Arc<EventRecorder>,
        pod_network: Arc<dyn PodNetwork>,
        traffic: Arc<Traffic>,
    ) -> Self {
        Self {
            node,
            cache,
            pod_network,
            events,
            traffic,
            dns_server: Mutex::default(),
            error: watch::Sender::new(None),
            settings: Mutex::default(),
            announcements: Announcements::default(),
            nodes: Mutex::default(),
            refreshed: Notify::new(),
            policy_lock: tokio::sync::Mutex::default(),
        }
    }

    pub fn settings(&self) -> ClusterSettings {
        self.settings.lock().clone()
    }

    pub fn set_settings(&self, settings: ClusterSettings) {
        let pod_network = settings.cluster_cidr;
        let previous = std::mem::replace(&mut *self.settings.lock(), settings);
        // A resumed session may bring no changed object that would trigger the configuration.
        if previous.cluster_cidr.is_some() && previous.cluster_cidr != pod_network {
            self.refresh();
        }
    }

    /// Triggers a new configuration of the network, after a change of the node's address or of the
    /// pod network.
    pub fn refresh(&self) {
        self.refreshed.notify_one();
    }

    /// The annotations of the Node object that tell other nodes how to reach this node's pods.
    pub fn annotations(&self) -> BTreeMap<&'static str, String> {
        let announcement = self.pod_network.announcement().into_iter();
        announcement.map(|it| (POD_NETWORK_ANNOTATION, it.to_string())).collect()
    }

    pub fn is_dual_stack(&self) -> bool {
        self.settings.lock().cluster_cidr.is_some_and(|network| network.ipv6.is_some())
    }

    /// The node's IPv6 address, if the cluster is dual-stack.
    pub fn node_ipv6(&self) -> Option<Ipv6Addr> {
        if self.is_dual_stack() { self.node.ipv6() } else { None }
    }

    pub async fn apply_policies(&self) -> Result<()> {
        let _guard = self.policy_lock.lock().await;
        self.pod_network.apply_policies(services::policies(&self.cache)).await
    }

    /// The parts of the network that the cluster's settings leave to this node.
    fn features(&self) -> Features {
        let disabled = parse_settings(self.cache.list_json(NODE_SETTINGS).values().next()).disabled;
        Features {
            pod_network: !disabled.pod_network,
            services: !disabled.services,
            network_policies: !disabled.network_policies,
        }
    }

    /// Asks the traffic process to serve DNS for a network, and passes the server's address to the
    /// pod network.
    async fn start_dns(&self, network: &NodeNetwork) -> Result<()> {
        let listen_ip = self.pod_network.own_address(network);
        let ipv4 = [network.cluster_cidr, network.service_cidr].map(IpNet::from);
        let ipv6 = network.ipv6.iter().flat_map(|it| [it.cluster_cidr, it.service_cidr]);
        let host = self.node.host_gateway();
        let host_names = self.node.config.host_gateway_names.iter().flatten();
        let config = DnsConfig {
            listen_ip,
            service_ip: network.dns_ip,
            domain: network.domain.clone(),
            networks: ipv6.map(IpNet::from).chain(ipv4).collect(),
            hosts: host_names.map(|it| (it.clone(), host)).collect(),
        };
        let server = self.traffic.start_dns(config).await;
        let server = server
            .map_err(|reason| Error::Kernel { what: format!("DNS at {listen_ip}"), reason })?;
        *self.dns_server.lock() = server;
        self.pod_network.set_dns_server(server);
        Ok(())
    }

    /// Records whether pods can be connected, for the node's `Ready` condition.
    fn set_error(&self, error: Option<&Error>) {
        let message = error.map(|error| {
            let prefix = "container runtime network not ready: NetworkReady=false";
            format!("{prefix} reason:NetworkPluginNotReady message:{error}")
        });
        self.error.send_if_modified(|current| {
            let has_changed = *current != message;
            *current = message;
            has_changed
        });
    }
}

struct NetworkSyncer {
    network: Arc<NetworkManager>,
    changed: Arc<Notify>,
    traffic_reports: watch::Receiver<Report>,
    configured: Option<NodeNetwork>,
    /// The features that the pod network was last given.
    features: Option<Features>,
    slices: Slices<Ipv4Addr>,
    ipv6_slices: Slices<Ipv6Addr>,
    translated: external_addresses::Translated,
    /// Whether the last update succeeded.
    is_synced: bool,
    /// Whether nodes or the DNS server may have changed since the start of the last configuration.
    needs_configuration: bool,
    /// When the first complete assignment arrived.
    assigned: Option<Instant>,
    checked: Instant,
    polled: Instant,
    /// The current warnings, each with the time of its last event.
    reported: BTreeMap<Warning, Instant>,
}

/// Applies changes whenever `changed` is notified, and answers the CNI plugin, until the agent
/// stops.
pub async fn follow(network: Arc<NetworkManager>, changed: Arc<Notify>) {
    let pod_network = Arc::clone(&network.pod_network);
    let mut syncer = NetworkSyncer::new(network, changed);
    let syncing = async {
        loop {
            syncer.sync().await;
            syncer.report_warnings();
        }
    };
    let _: ((), ()) = tokio::join!(pod_network.serve_plugin(), syncing);
}

impl NetworkSyncer {
    fn new(network: Arc<NetworkManager>, changed: Arc<Notify>) -> Self {
        Self {
            traffic_reports: network.traffic.report.subscribe(),
            network,
            changed,
            configured: None,
            features: None,
            slices: Slices::default(),
            ipv6_slices: Slices::default(),
            translated: external_addresses::Translated::default(),
            is_synced: true,
            needs_configuration: false,
            assigned: None,
            checked: Instant::now(),
            polled: Instant::now(),
            reported: BTreeMap::new(),
        }
    }

    async fn sync(&mut self) {
        // A new node's addresses arrive right after its first assignment, so their absence is only
        // reported if it lasts.
        if self.without_addresses().is_some_and(|since| since.elapsed() >= RETRY)
            && self.network.error.borrow().is_none()
        {
            self.network.set_error(Some(&Error::NoPodCidr));
        }
        let has_changed = tokio::select! {
            () = self.changed.notified() => true,
            () = self.network.refreshed.notified() => {
                self.is_synced = false;
                true
            }
            Ok(()) = self.traffic_reports.changed() => {
                self.needs_configuration = true;
                true
            }
            () = sleep_until(self.polled + POLL_PERIOD) => false,
        };
        // Check even while changes keep arriving, because they would all fail if a link or rule is
        // missing.
        self.check().await;
        if !has_changed {
            return;
        }
        sleep(DEBOUNCE).await;
        let applied = self.apply().await;
        self.is_synced = applied.is_ok();
        if let Err(error) = applied {
            tracing::warn!(%error, "failed to update the node's network; retrying");
            sleep(RETRY).await;
            self.changed.notify_one();
        }
    }

    /// Records an event for each object that cannot be applied as specified.
    fn report_warnings(&mut self) {
        let mut current = self.network.pod_network.warnings();
        current.extend(self.slices.warnings.values().cloned());
        current.extend(self.ipv6_slices.warnings.values().cloned());
        if let Some(configured) = &self.configured {
            let NetworkManager { traffic, node, .. } = &*self.network;
            current.extend(traffic.address_warnings(&node.name, configured));
            current.extend(traffic.port_warnings(&node.name));
        }
        let before = std::mem::take(&mut self.reported);
        for warning in current {
            let last = before.get(&warning).or(self.reported.get(&warning));
            let recent = last.copied().filter(|at| at.elapsed() < WARNING_PERIOD);
            if recent.is_none() {
                tracing::warn!(kind = warning.kind, name = warning.name, "{}", warning.message);
                self.network.events.network_warning(&warning);
            }
            self.reported.insert(warning, recent.unwrap_or_else(Instant::now));
        }
    }

    /// The time of the first assignment, as long as the node has no pod CIDR.
    fn without_addresses(&self) -> Option<Instant> {
        let is_missing = self.configured.is_none() && self.network.pod_network.carries_traffic();
        if is_missing { self.assigned } else { None }
    }

    /// If a check is due, applies changes of the machine's network and restores configuration that
    /// other programs have removed.
    async fn check(&mut self) {
        if self.polled.elapsed() < POLL_PERIOD {
            return;
        }
        self.polled = Instant::now();
        if self.checked.elapsed() < RESYNC_PERIOD && !self.network.pod_network.is_outdated().await {
            return;
        }
        let pod_network = Arc::clone(&self.network.pod_network);
        if let Some(same) = self.configured.clone()
            && let Err(error) = self.serve_during(pod_network.configure(same)).await
        {
            tracing::warn!(%error, "failed to restore the node's network");
        }
        // Counted from the end, so that slow checks do not follow each other without a pause.
        self.checked = Instant::now();
    }

    /// Applies pending changes, and retries what failed before. A failure of one part does not stop
    /// the others.
    async fn apply(&mut self) -> Result<()> {
        let delta = self.network.cache.take_network_delta();
        // The first configuration replaces the rules of the previous agent, so Services and
        // policies must be known by then.
        let served = self.serve(delta).await;
        let is_due = std::mem::take(&mut self.needs_configuration) || !self.is_synced;
        let configured =
            if is_due && self.assigned.is_some() { self.configure().await } else { Ok(()) };
        // The traffic process may have opened a port.
        let closed = self.network.pod_network.close_ports_to_lan().await;
        served.and(configured).and(closed)
    }

    /// Applies the NetworkPolicies and Services of a delta, and notes changes of nodes for `apply`.
    async fn serve(&mut self, delta: NetworkDelta) -> Result<()> {
        if delta.complete && self.assigned.is_none() {
            self.assigned = Some(Instant::now());
        }
        self.needs_configuration |= delta.nodes;
        // The network remembers policies that it cannot apply yet, and applies them with the next
        // ones.
        let isolated = if delta.isolation { self.network.apply_policies().await } else { Ok(()) };
        self.apply_services(delta).await.and(isolated)
    }

    /// Keeps Services and policies current during a configuration, which can wait minutes for the
    /// machine's firewall.
    async fn serve_during(&mut self, configuration: BoxFuture<'_, Result<()>>) -> Result<()> {
        let done = Notify::new();
        let configuring = async {
            let outcome = configuration.await;
            done.notify_one();
            outcome
        };
        let serving = async {
            let mut outcome: Result<()> = Ok(());
            while timeout(INTERIM_PERIOD, done.notified()).await.is_err() {
                let delta = self.network.cache.take_network_delta();
                if delta != NetworkDelta::default() {
                    let served = self.serve(delta).await;
                    outcome = outcome.and(served);
                }
            }
            outcome
        };
        // Both futures take the network's locks, so both must keep being polled.
        let (configured, served) = tokio::join!(configuring, serving);
        configured.and(served)
    }

    /// Passes the settings' features on to the pod network. Returns whether they have changed.
    fn update_features(&mut self) -> bool {
        let NetworkManager { pod_network, events, .. } = &*self.network;
        let features = self.network.features();
        let was_built_in = pod_network.is_built_in();
        pod_network.set_features(features);
        let before = self.features.replace(features);
        if before.is_some() && was_built_in != pod_network.is_built_in() {
            let message = if was_built_in {
                "The built-in pod network is turned off. The pods that used it have lost their \
                 network. Delete those pods."
            } else {
                "The built-in pod network is turned on. Delete the pods that were connected by \
                 another pod network."
            };
            tracing::warn!("{message}");
            events.node_warning("PodNetworkChanged", message);
        }
        before != Some(features)
    }

    async fn configure(&mut self) -> Result<()> {
        let Some(desired) = services::network(&self.network) else {
            return Ok(());
        };
        let network = Arc::clone(&self.network);
        let has_same_dns = *network.dns_server.lock() == network.traffic.dns_server();
        let has_same_features = !self.update_features();
        if self.is_synced
            && has_same_dns
            && has_same_features
            && self.configured.as_ref() == Some(&desired)
        {
            return Ok(());
        }
        network.traffic.set_network(&desired);
        let is_first = self.configured.is_none();
        let mut is_applied = false;
        let configuration = async {
            // The first configuration needs the DNS server's address, because it replaces the
            // previous agent's rule for DNS. Later configurations continue even without a new
            // address, because they also connect the other nodes.
            let dns = network.start_dns(&desired).await;
            if dns.is_ok() || !is_first {
                let outcome = network.pod_network.configure(desired.clone()).await;
                // Services and DNS work while another pod network is still to be installed.
                is_applied = matches!(outcome, Ok(()) | Err(Error::NoCniConfig(_)));
                outcome?;
            }
            dns
        };
        let outcome = self.serve_during(Box::pin(configuration)).await;
        // A node whose pods are connected remains ready even if a later change fails.
        let is_unready = self.network.error.borrow().is_some();
        if is_first || is_unready || matches!(outcome, Ok(()) | Err(Error::NoCniConfig(_))) {
            self.network.set_error(outcome.as_ref().err());
        }
        // `check` restores `self.configured`, so it must match the kernel's state even if DNS has
        // failed.
        if is_applied {
            self.configured = Some(desired);
        }
        outcome?;
        self.network.traffic.set_has_rules();
        Ok(())
    }

    async fn apply_services(&mut self, mut delta: NetworkDelta) -> Result<()> {
        let node = &self.network.node;
        self.translated.follow(node, &self.network.cache, &mut delta);
        let cache = &self.network.cache;
        let name = &self.network.node.name;
        let complete = delta.complete;
        let mut ipv6 = if self.network.is_dual_stack() {
            self.ipv6_slices.follow(delta.clone(), cache, name)
        } else {
            Vec::new()
        };
        let mut changes = self.slices.follow(delta, cache, name);
        external_addresses::add_internal(&mut changes, node.ip(), &node.external_addresses);
        if let Some(ip) = node.ipv6() {
            external_addresses::add_internal(&mut ipv6, ip, &node.external_addresses);
        }
        if !complete && changes.is_empty() && self.is_synced {
            return Ok(());
        }
        self.network.pod_network.apply_services(complete, changes, ipv6).await
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::{NODES, SERVICES};
    use serde_json::json;

    use super::*;
    use crate::testing::{agent_in, change};

    fn assign_node(cache: &ObjectCache, complete: bool) {
        let node = json!({"metadata": {"name": "n1"}, "spec": {"podCIDR": "10.244.1.0/24"}});
        let resource = NODES.to_string();
        cache.apply(complete, vec![change(&resource, "", "n1", "1", &node)]);
    }

    #[tokio::test(start_paused = true)]
    async fn services_do_not_wait_for_a_slow_configuration() {
        let agent = agent_in(None);
        let cache = Arc::clone(&agent.network.cache);
        let mut syncer = NetworkSyncer::new(Arc::clone(&agent.network), Arc::default());
        let slow = async move {
            let service = json!({"spec": {"clusterIP": "10.96.0.7"}});
            let resource = SERVICES.to_string();
            cache.apply(false, vec![change(&resource, "d", "web", "2", &service)]);
            assign_node(&cache, false);
            sleep(RESYNC_PERIOD).await;
            assert_eq!(cache.take_network_delta(), NetworkDelta::default());
            Ok::<(), Error>(())
        };
        syncer.serve_during(Box::pin(slow)).await.unwrap();
        assert!(syncer.needs_configuration, "nodes are left for later");
    }

    fn settings(cluster_cidr: &str) -> ClusterSettings {
        ClusterSettings {
            cluster_cidr: cluster_cidr.parse().ok(),
            service_cidr: "10.96.0.0/16".parse().ok(),
            dns: Some(Ipv4Addr::new(10, 96, 0, 10)),
            domain: "cluster.local".into(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn larger_pod_network_is_applied_although_no_object_has_changed() {
        let agent = agent_in(None);
        agent.network.set_settings(settings("10.244.0.0/16"));
        let mut syncer = NetworkSyncer::new(Arc::clone(&agent.network), Arc::default());
        assign_node(&agent.network.cache, true);
        syncer.apply().await.unwrap();
        agent.network.set_settings(settings("10.244.0.0/14"));
        syncer.sync().await;
        assert_eq!(syncer.configured.unwrap().cluster_cidr.to_string(), "10.244.0.0/14");
    }

    #[tokio::test]
    async fn first_configuration_waits_for_a_complete_assignment() {
        let agent = agent_in(None);
        agent.network.set_settings(settings("10.244.0.0/16"));
        let mut syncer = NetworkSyncer::new(Arc::clone(&agent.network), Arc::default());
        for complete in [false, true] {
            assign_node(&agent.network.cache, complete);
            syncer.apply().await.unwrap();
            assert_eq!(syncer.configured.is_some(), complete);
            assert_eq!(syncer.features, complete.then(Features::default));
        }
        let settings = json!({"data": {"disable": "services"}});
        let settings = change(NODE_SETTINGS.as_str(), "", "kontiki-settings", "2", &settings);
        agent.network.cache.apply(false, vec![settings]);
        syncer.apply().await.unwrap();
        assert_eq!(syncer.features, Some(Features { services: false, ..Features::default() }));
    }
}
