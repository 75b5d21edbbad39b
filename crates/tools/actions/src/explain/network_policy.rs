//! Evaluates NetworkPolicies for one client and one port of a pod. A real connection cannot test
//! the policies, because the check of a port comes from the pod's own node, which is always
//! admitted.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::pod::node_name;
use kontiki_apimachinery::version::runs_stock_kubelet;
use kontiki_apimachinery::{ip, label_selector};
use kontiki_client::typed::{name_of, namespace_of};
use kontiki_findings::service::named_port;
use kontiki_routes::NODE_LABEL;
use kontiki_routes::proxy_roles::Role;

use super::Cause;
use super::reader::{Lookup, Reader};
use super::trace::Trace;

const STAGE: &str = "NetworkPolicy";
/// The number of nodes whose proxies are considered.
const MAX_NODES: usize = 200;

type Labels = BTreeMap<String, String>;

/// Who sends the requests.
pub enum Client<'a> {
    Unknown,
    Pod(&'a Pod),
    /// The nodes' proxies, which pose as these pods.
    Proxy(Vec<&'static Role>),
}

/// The port of a pod that requests go to.
#[derive(Clone, Copy)]
pub struct Destination<'a> {
    pub pod: &'a Pod,
    pub port: i32,
    pub protocol: &'a str,
}

/// Adds the step for the policies between a client and a destination.
pub async fn check(
    reader: &Reader<'_>,
    client: &Client<'_>,
    to: Destination<'_>,
    trace: &mut Trace,
) {
    let name = name_of(to.pod);
    let port = to.port;
    if let Client::Pod(from) = client {
        if from.metadata.uid == to.pod.metadata.uid {
            trace.pass(STAGE, "A pod can always reach itself.");
            return;
        }
        let Some(egress) = Isolation::read(reader, from, Direction::Egress).await else {
            trace.unknown(STAGE, "The client's policies cannot be read.");
            return;
        };
        let peer = Peer::of_pod(reader, to.pod).await;
        if !egress.allows(&peer, to) {
            if let Some(message) = egress.left_to_plugin(reader, from).await {
                trace.unknown(STAGE, message);
                return;
            }
            let client = name_of(*from);
            let namespace = namespace_of(*from);
            let summary = format!(
                "NetworkPolicies keep pod {client} from reaching port {port} of pod {name}."
            );
            let remedy = format!(
                "Add an egress rule for this destination to a policy in namespace {namespace}."
            );
            block(trace, &peer, egress.cause(summary).remedy(remedy));
            return;
        }
    }
    let Some(ingress) = Isolation::read(reader, to.pod, Direction::Ingress).await else {
        trace.unknown(STAGE, "The policies cannot be read.");
        return;
    };
    if ingress.names.is_empty() {
        trace.pass(STAGE, format!("No policy isolates pod {name}."));
        return;
    }
    if let Some(message) = ingress.left_to_plugin(reader, to.pod).await {
        trace.unknown(STAGE, message);
        return;
    }
    let namespace = namespace_of(to.pod);
    let remedy =
        format!("Add an ingress rule for this traffic to a policy in namespace {namespace}.");
    match client {
        Client::Pod(from) => {
            let client = name_of(*from);
            let peer = Peer::of_pod(reader, from).await;
            let is_own_node = is_host_network(from) && host_ip(from) == host_ip(to.pod);
            if is_own_node || ingress.allows(&peer, to) {
                trace.pass(STAGE, format!("Pod {client} is admitted to port {port}."));
                return;
            }
            let summary =
                format!("No NetworkPolicy admits pod {client} to port {port} of pod {name}.");
            block(trace, &peer, ingress.cause(summary).remedy(remedy));
        }
        Client::Proxy(roles) => check_proxy(reader, roles, &ingress, to, trace).await,
        Client::Unknown if ingress.rules_for(to).any(|rule| rule.peers.is_empty()) => {
            trace.pass(STAGE, format!("All clients are admitted to port {port}."));
        }
        Client::Unknown if ingress.rules_for(to).next().is_some() => trace.unknown(
            STAGE,
            format!(
                "Only some clients are admitted by {}. Name a client with `--from pod/NAME`.",
                ingress.names.join(", ")
            ),
        ),
        Client::Unknown => {
            let summary =
                format!("No NetworkPolicy admits any client to port {port} of pod {name}.");
            trace.fail(STAGE, ingress.cause(summary).remedy(remedy));
        }
    }
}

/// Reports that a peer is blocked, unless a selector may match labels that could not be read.
fn block(trace: &mut Trace, peer: &Peer, cause: Cause) {
    if peer.is_partial {
        let namespace = &peer.namespace;
        let message = format!(
            "Whether the request is allowed depends on the labels of namespace {namespace}, which \
             cannot be read."
        );
        trace.unknown(STAGE, message);
    } else {
        trace.fail(STAGE, cause);
    }
}

async fn check_proxy(
    reader: &Reader<'_>,
    roles: &[&'static Role],
    ingress: &Isolation,
    to: Destination<'_>,
    trace: &mut Trace,
) {
    let name = name_of(to.pod);
    let port = to.port;
    let admitted = format!("The proxy is admitted to port {port}.");
    for role in roles {
        let mut peer = Peer {
            namespace: role.namespace.to_owned(),
            namespace_labels: role.namespace_labels(),
            labels: Some(role.labels()),
            ..Peer::default()
        };
        peer.read_namespace(reader).await;
        if ingress.allows(&peer, to) {
            trace.pass(STAGE, admitted);
            return;
        }
    }
    let Some(nodes) = reader.list::<Node>("/api/v1/nodes", &format!("?limit={MAX_NODES}")).await
    else {
        let message = "No NetworkPolicy admits the ingress proxy by its labels, so requests that \
            arrive at other nodes may be blocked.";
        trace.unknown(STAGE, message);
        return;
    };
    let has_proxy = |node: &Node| {
        let label = node.metadata.labels.as_ref().and_then(|it| it.get(NODE_LABEL));
        label.is_none_or(|it| it != "false") && !runs_stock_kubelet(node)
    };
    // The nodes of a local cluster may share one machine.
    let is_local = |node: &Node| {
        node_name(to.pod) == Some(name_of(node))
            || host_ip(to.pod).is_some_and(|it| Peer::of_node(node).address == Some(it))
    };
    let others = Vec::from_iter(nodes.iter().filter(|node| has_proxy(node) && !is_local(node)));
    match others.iter().find(|node| !ingress.allows(&Peer::of_node(node), to)) {
        Some(node) => {
            let summary =
                format!("No NetworkPolicy admits the proxy to port {port} of pod {name}.");
            let cause = ingress
                .cause(summary)
                .detail(format!(
                    "Requests that arrive at node {} fail. Only the pod's own node is always \
                     admitted.",
                    name_of(*node)
                ))
                .remedy(
                    "Add an ingress rule for the pods with `app.kubernetes.io/name: \
                    kontiki-proxy` in namespace kube-system.",
                );
            trace.fail(STAGE, cause);
        }
        None if others.is_empty() => trace.pass(
            STAGE,
            "The proxy is only admitted because it runs on the pod's machine. The proxy of \
             another machine would be blocked.",
        ),
        None => trace.pass(STAGE, admitted),
    }
}

fn host_ip(pod: &Pod) -> Option<IpAddr> {
    ip::parse(pod.status.as_ref()?.host_ip.or_empty())
}

fn is_host_network(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|it| it.host_network == Some(true))
}

#[derive(Clone, Copy)]
enum Direction {
    Ingress,
    Egress,
}

/// An ingress or egress rule. An empty list matches everything.
struct Rule {
    peers: Vec<NetworkPolicyPeer>,
    ports: Vec<NetworkPolicyPort>,
}

/// The policies that select a pod, for one direction.
#[derive(Default)]
struct Isolation {
    namespace: String,
    names: Vec<String>,
    rules: Vec<Rule>,
}

impl Isolation {
    async fn read(reader: &Reader<'_>, pod: &Pod, direction: Direction) -> Option<Self> {
        let namespace = namespace_of(pod);
        let mut isolation = Self { namespace: namespace.to_owned(), ..Self::default() };
        if is_host_network(pod) {
            return Some(isolation);
        }
        let path = format!("/apis/networking.k8s.io/v1/namespaces/{namespace}/networkpolicies");
        for policy in reader.list::<NetworkPolicy>(&path, "").await? {
            isolation.add(policy, pod, direction);
        }
        Some(isolation)
    }

    fn add(&mut self, policy: NetworkPolicy, pod: &Pod, direction: Direction) {
        let name = name_of(&policy).to_owned();
        let spec = policy.spec.unwrap_or_default();
        let rule = |peers: Option<Vec<NetworkPolicyPeer>>,
                    ports: Option<Vec<NetworkPolicyPort>>| {
            Rule { peers: peers.unwrap_or_default(), ports: ports.unwrap_or_default() }
        };
        let (type_, rules): (&str, Vec<Rule>) = match direction {
            Direction::Ingress => {
                let rules = spec.ingress.into_iter().flatten();
                ("Ingress", rules.map(|it| rule(it.from, it.ports)).collect())
            }
            Direction::Egress => {
                let rules = spec.egress.into_iter().flatten();
                ("Egress", rules.map(|it| rule(it.to, it.ports)).collect())
            }
        };
        let labels = pod.metadata.labels.as_ref();
        let selects =
            spec.pod_selector.as_ref().is_none_or(|it| label_selector::matches(it, labels));
        if selects && spec.policy_types.or_empty().iter().any(|it| it == type_) {
            self.names.push(name);
            self.rules.extend(rules);
        }
    }

    /// Says why there is no verdict if the isolated pod's node has no agent to enforce policies.
    async fn left_to_plugin(&self, reader: &Reader<'_>, pod: &Pod) -> Option<String> {
        let node = reader.get_quietly::<Node>("/api/v1/nodes", node_name(pod)?).await;
        matches!(&node, Lookup::Found(node) if runs_stock_kubelet(node)).then(|| {
            let name = name_of(pod);
            let policies = self.names.join(", ");
            format!(
                "Pod {name} is on a stock kubelet, whose network plugin may or may not enforce \
                 {policies}."
            )
        })
    }

    fn rules_for(&self, to: Destination<'_>) -> impl Iterator<Item = &Rule> {
        self.rules.iter().filter(move |rule| {
            rule.ports.is_empty() || rule.ports.iter().any(|port| matches_port(port, to))
        })
    }

    fn allows(&self, peer: &Peer, to: Destination<'_>) -> bool {
        self.names.is_empty()
            || self.rules_for(to).any(|rule| {
                rule.peers.is_empty()
                    || rule.peers.iter().any(|it| peer.matches(it, &self.namespace))
            })
    }

    fn cause(&self, summary: String) -> Cause {
        Cause::new(summary).detail(format!("These policies apply: {}.", self.names.join(", ")))
    }
}

fn matches_port(port: &NetworkPolicyPort, to: Destination<'_>) -> bool {
    port.protocol.as_deref().unwrap_or("TCP") == to.protocol
        && match &port.port {
            None => true,
            Some(IntOrString::Int(first)) => {
                (*first..=port.end_port.unwrap_or(*first)).contains(&to.port)
            }
            Some(IntOrString::String(name)) => {
                named_port(to.pod, name, to.protocol) == Some(to.port)
            }
        }
}

/// The other end of a connection.
#[derive(Default)]
struct Peer {
    namespace: String,
    namespace_labels: Labels,
    /// `None` for a node, or a pod in its network, which no selector matches.
    labels: Option<Labels>,
    address: Option<IpAddr>,
    /// Whether the namespace may have further labels.
    is_partial: bool,
}

impl Peer {
    async fn of_pod(reader: &Reader<'_>, pod: &Pod) -> Self {
        let namespace = namespace_of(pod).to_owned();
        let name_label = ("kubernetes.io/metadata.name".to_owned(), namespace.clone());
        let mut peer = Self {
            namespace,
            namespace_labels: Labels::from([name_label]),
            labels: (!is_host_network(pod))
                .then(|| pod.metadata.labels.clone().unwrap_or_default()),
            address: pod.status.as_ref().and_then(|it| ip::parse(it.pod_ip.or_empty())),
            is_partial: false,
        };
        peer.read_namespace(reader).await;
        peer
    }

    fn of_node(node: &Node) -> Self {
        let mut addresses = node.status.iter().flat_map(|it| it.addresses.or_empty());
        let internal = addresses.find(|it| it.type_ == "InternalIP");
        Self { address: internal.and_then(|it| ip::parse(&it.address)), ..Self::default() }
    }

    async fn read_namespace(&mut self, reader: &Reader<'_>) {
        let namespace =
            reader.get_quietly::<Namespace>("/api/v1/namespaces", &self.namespace).await;
        match namespace {
            Lookup::Found(it) => {
                self.namespace_labels.extend(it.metadata.labels.unwrap_or_default())
            }
            Lookup::Missing => {}
            Lookup::Unknown => self.is_partial = true,
        }
    }

    fn matches(&self, peer: &NetworkPolicyPeer, policy_namespace: &str) -> bool {
        if let Some(block) = &peer.ip_block {
            let contains = |cidr: &String| {
                ip::parse_cidr(cidr).zip(self.address).is_some_and(|(net, it)| net.contains(&it))
            };
            return contains(&block.cidr) && !block.except.or_empty().iter().any(contains);
        }
        let is_in_scope = match &peer.namespace_selector {
            Some(selector) => label_selector::matches(selector, Some(&self.namespace_labels)),
            None => self.namespace == policy_namespace,
        };
        let labels = self.labels.as_ref();
        is_in_scope
            && labels.is_some()
            && peer.pod_selector.as_ref().is_none_or(|it| label_selector::matches(it, labels))
    }
}
