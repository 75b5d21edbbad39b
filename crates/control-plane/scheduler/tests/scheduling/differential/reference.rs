//! A naive reference implementation of the filters. It follows the Kubernetes documentation and
//! caches nothing.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

#[derive(Default)]
pub struct Reference {
    pub nodes: BTreeMap<String, Value>,
    /// Labels of namespaces.
    pub namespaces: BTreeMap<String, Value>,
    /// Each pod with the name of its node.
    pub pods: BTreeMap<String, (Value, String)>,
    /// Claims of the namespace `a`, by name.
    pub claims: BTreeMap<String, Value>,
    pub volumes: BTreeMap<String, Value>,
    /// The maximum number of attached volumes per node.
    pub limits: BTreeMap<String, i64>,
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn labels(object: &Value) -> &Value {
    &object["metadata"]["labels"]
}

/// A node's value of the topology key of a term or constraint.
fn domain<'a>(term: &Value, node: &'a Value) -> Option<&'a str> {
    labels(node)[text(&term["topologyKey"])].as_str()
}

/// For each of `keys` that `owner` has as a label, whether `other` has the same value.
fn shared_labels(keys: &Value, owner: &Value, other: &Value) -> impl Iterator<Item = bool> {
    let keys = list(keys).iter().map(text);
    keys.filter(|key| labels(owner)[key].is_string())
        .map(|key| labels(owner)[key] == labels(other)[key])
}

fn required_terms<'a>(pod: &'a Value, rule: &str) -> &'a [Value] {
    list(&pod["spec"]["affinity"][rule]["requiredDuringSchedulingIgnoredDuringExecution"])
}

fn requirement(it: &Value, value: Option<&str>) -> bool {
    let values = list(&it["values"]);
    let listed = value.is_some_and(|value| values.iter().any(|one| text(one) == value));
    let number = |text: &str| text.parse::<i64>().ok();
    let operands = value.and_then(number).zip(values.first().and_then(|it| number(text(it))));
    match text(&it["operator"]) {
        "In" => listed,
        "NotIn" => !listed,
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        "Gt" => operands.is_some_and(|(actual, bound)| actual > bound),
        "Lt" => operands.is_some_and(|(actual, bound)| actual < bound),
        other => panic!("operator {other}"),
    }
}

/// An absent selector selects nothing, an empty one everything.
fn selects(selector: &Value, labels: &Value) -> bool {
    let mut pairs = selector["matchLabels"].as_object().into_iter().flatten();
    selector.is_object()
        && pairs.all(|(key, value)| &labels[key] == value)
        && list(&selector["matchExpressions"])
            .iter()
            .all(|it| requirement(it, labels[text(&it["key"])].as_str()))
}

fn tolerates(pod: &Value, taint: &Value) -> bool {
    list(&pod["spec"]["tolerations"]).iter().any(|it| {
        (it["effect"].is_null() || it["effect"] == taint["effect"])
            && match text(&it["operator"]) {
                "Exists" => it["key"].is_null() || it["key"] == taint["key"],
                _ => it["key"] == taint["key"] && text(&it["value"]) == text(&taint["value"]),
            }
    })
}

fn tolerates_taints(pod: &Value, node: &Value) -> bool {
    let mut hard =
        list(&node["spec"]["taints"]).iter().filter(|taint| taint["effect"] != "PreferNoSchedule");
    hard.all(|taint| tolerates(pod, taint))
}

fn matches_node_affinity(pod: &Value, node: &Value) -> bool {
    let selector = pod["spec"]["nodeSelector"].as_object();
    let required = &pod["spec"]["affinity"]["nodeAffinity"];
    let required = &required["requiredDuringSchedulingIgnoredDuringExecution"];
    let has_label = |(key, value): (&String, &Value)| &labels(node)[key] == value;
    selector.into_iter().flatten().all(has_label) && selects_node(required, node)
}

/// An absent node selector selects every node.
fn selects_node(selector: &Value, node: &Value) -> bool {
    let terms = list(&selector["nodeSelectorTerms"]);
    selector.is_null() || terms.iter().any(|it| term(it, node))
}

fn term(term: &Value, node: &Value) -> bool {
    let expressions = list(&term["matchExpressions"]);
    let fields = list(&term["matchFields"]);
    let matches_label = |it: &Value| requirement(it, labels(node)[text(&it["key"])].as_str());
    let matches_name = |it: &Value| requirement(it, node["metadata"]["name"].as_str());
    !(expressions.is_empty() && fields.is_empty())
        && expressions.iter().all(matches_label)
        && fields.iter().all(matches_name)
}

fn milli(quantity: &Value) -> i64 {
    match text(quantity).strip_suffix('m') {
        Some(milli) => milli.parse().unwrap(),
        None => text(quantity).parse::<i64>().unwrap_or(0) * 1000,
    }
}

/// A pod's effective CPU request: that of its containers and sidecars, or the peak during
/// initialization if that is higher.
fn cpu(pod: &Value) -> i64 {
    let request = |container: &Value| milli(&container["resources"]["requests"]["cpu"]);
    let mut running: i64 = list(&pod["spec"]["containers"]).iter().map(request).sum();
    let mut sidecars = 0;
    let mut peak = 0;
    for container in list(&pod["spec"]["initContainers"]) {
        peak = peak.max(sidecars + request(container));
        if container["restartPolicy"] == "Always" {
            sidecars += request(container);
        }
    }
    running += sidecars;
    running.max(peak) + milli(&pod["spec"]["overhead"]["cpu"])
}

fn ports(pod: &Value) -> Vec<(&Value, &str)> {
    list(&pod["spec"]["containers"])
        .iter()
        .flat_map(|container| list(&container["ports"]))
        .filter(|port| !port["hostPort"].is_null())
        .map(|it| (&it["hostPort"], it["hostIP"].as_str().unwrap_or("0.0.0.0")))
        .collect()
}

fn claims(pod: &Value) -> impl Iterator<Item = &str> {
    list(&pod["spec"]["volumes"])
        .iter()
        .map(|volume| text(&volume["persistentVolumeClaim"]["claimName"]))
}

impl Reference {
    fn pods_on<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a Value> {
        let pods = self.pods.values().filter(move |(_, name)| name == node);
        pods.map(|(pod, _)| pod)
    }

    /// Each pod whose node exists, with that node.
    fn placed(&self) -> impl Iterator<Item = (&Value, &Value)> {
        self.pods.values().filter_map(|(pod, other_node)| Some((pod, self.nodes.get(other_node)?)))
    }

    /// Whether the pod must be rejected regardless of the node.
    pub fn fails_pre_filter(&self, pod: &Value) -> bool {
        claims(pod).any(|name| !self.claims.contains_key(name))
    }

    /// The names of the plugins that reject a node.
    pub fn failed_filters(&self, pod: &Value, name: &str) -> BTreeSet<&'static str> {
        let node = &self.nodes[name];
        let cordon =
            serde_json::json!({"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"});
        let all = [
            ("NodeUnschedulable", node["spec"]["unschedulable"] != true || tolerates(pod, &cordon)),
            ("TaintToleration", tolerates_taints(pod, node)),
            ("NodeAffinity", matches_node_affinity(pod, node)),
            ("NodePorts", self.has_free_ports(pod, name)),
            ("NodeResourcesFit", self.has_resources(pod, name)),
            ("VolumeRestrictions", self.has_exclusive_claims(pod)),
            ("NodeVolumeLimits", self.within_volume_limit(pod, name)),
            ("VolumeBinding", self.can_access_volumes(pod, node)),
            ("PodTopologySpread", self.satisfies_spread(pod, node)),
            ("InterPodAffinity", self.satisfies_pod_affinity(pod, node)),
        ];
        all.into_iter().filter(|(_, admits)| !admits).map(|(plugin, _)| plugin).collect()
    }

    fn has_free_ports(&self, pod: &Value, node: &str) -> bool {
        let used: Vec<_> = self.pods_on(node).flat_map(ports).collect();
        let any = "0.0.0.0";
        ports(pod).iter().all(|(port, ip)| {
            used.iter().all(|(other, other_ip)| {
                other != port || (other_ip != ip && *other_ip != any && *ip != any)
            })
        })
    }

    fn has_resources(&self, pod: &Value, node: &str) -> bool {
        let all = &self.nodes[node]["status"]["allocatable"];
        let used: i64 = self.pods_on(node).map(cpu).sum();
        (cpu(pod) == 0 || used + cpu(pod) <= milli(&all["cpu"]))
            && ((self.pods_on(node).count() + 1) as i64) * 1000 <= milli(&all["pods"])
    }

    fn has_exclusive_claims(&self, pod: &Value) -> bool {
        claims(pod).all(|name| {
            let modes = list(&self.claims[name]["spec"]["accessModes"]);
            let mut pods = self.pods.values();
            !modes.iter().any(|mode| mode == "ReadWriteOncePod")
                || !pods.any(|(other, _)| claims(other).any(|it| it == name))
        })
    }

    fn within_volume_limit(&self, pod: &Value, node: &str) -> bool {
        let attached: BTreeSet<&str> = self.pods_on(node).flat_map(claims).collect();
        let all: BTreeSet<&str> = attached.iter().copied().chain(claims(pod)).collect();
        let limit = self.limits.get(node).copied().unwrap_or(i64::MAX);
        all.len() == attached.len() || all.len() as i64 <= limit
    }

    /// The volume of a bound claim may have a node affinity. Unbound claims can be provisioned on
    /// any node.
    fn can_access_volumes(&self, pod: &Value, node: &Value) -> bool {
        claims(pod).all(|name| {
            let volume = text(&self.claims[name]["spec"]["volumeName"]);
            let volume = self.volumes.get(volume);
            volume.is_none_or(|it| selects_node(&it["spec"]["nodeAffinity"]["required"], node))
        })
    }

    fn satisfies_spread(&self, pod: &Value, node: &Value) -> bool {
        let hard: Vec<_> = list(&pod["spec"]["topologySpreadConstraints"])
            .iter()
            .filter(|it| it["whenUnsatisfiable"] == "DoNotSchedule")
            .collect();
        hard.iter().all(|constraint| {
            let selected = |other: &Value| {
                selects(&constraint["labelSelector"], labels(other))
                    && shared_labels(&constraint["matchLabelKeys"], pod, other).all(|same| same)
            };
            let counts = |node: &Value| {
                hard.iter().all(|it| domain(it, node).is_some())
                    && (constraint["nodeAffinityPolicy"] == "Ignore"
                        || matches_node_affinity(pod, node))
                    && (constraint["nodeTaintsPolicy"] != "Honor" || tolerates_taints(pod, node))
            };
            let mut pods: BTreeMap<Option<&str>, i64> = BTreeMap::new();
            for node in self.nodes.values().filter(|node| counts(node)) {
                pods.entry(domain(constraint, node)).or_default();
            }
            for (other, other_node) in self.placed().filter(|(_, other_node)| counts(other_node)) {
                let counted = other["metadata"]["namespace"] == pod["metadata"]["namespace"]
                    && other["metadata"]["deletionTimestamp"].is_null()
                    && selected(other);
                *pods.entry(domain(constraint, other_node)).or_default() += i64::from(counted);
            }
            let enough = pods.len() as i64 >= constraint["minDomains"].as_i64().unwrap_or(1);
            let min_count = if enough { pods.values().min().copied().unwrap_or(0) } else { 0 };
            let node_domain = domain(constraint, node);
            let after = pods.get(&node_domain).copied().unwrap_or(0) + i64::from(selected(pod));
            node_domain.is_some() && after - min_count <= constraint["maxSkew"].as_i64().unwrap()
        })
    }

    /// Whether an affinity term of the pod `owner` matches the pod `other`.
    fn term_matches(&self, term: &Value, owner: &Value, other: &Value) -> bool {
        let namespace = &other["metadata"]["namespace"];
        let names = list(&term["namespaces"]);
        let by_label = &term["namespaceSelector"];
        let in_namespace = if names.is_empty() && by_label.is_null() {
            namespace == &owner["metadata"]["namespace"]
        } else {
            names.contains(namespace) || selects(by_label, &self.namespaces[text(namespace)])
        };
        in_namespace
            && selects(&term["labelSelector"], labels(other))
            && shared_labels(&term["matchLabelKeys"], owner, other).all(|same| same)
            && shared_labels(&term["mismatchLabelKeys"], owner, other).all(|same| !same)
    }

    fn satisfies_pod_affinity(&self, pod: &Value, node: &Value) -> bool {
        let same_domain = |term: &Value, other_node: &Value| {
            domain(term, node).is_some() && domain(term, node) == domain(term, other_node)
        };
        let repels = |owner: &Value, other: &Value, other_node: &Value| {
            let mut terms = required_terms(owner, "podAntiAffinity").iter();
            terms.any(|term| self.term_matches(term, owner, other) && same_domain(term, other_node))
        };
        let violates_anti_affinity = self.placed().any(|(other, other_node)| {
            repels(pod, other, other_node) || repels(other, pod, other_node)
        });
        let affinity = required_terms(pod, "podAffinity");
        let is_peer = |other: &Value| affinity.iter().all(|it| self.term_matches(it, pod, other));
        let peer_nodes = || self.placed().filter(|it| is_peer(it.0)).map(|it| it.1);
        let has_peer_in_domain =
            affinity.iter().all(|term| peer_nodes().any(|it| same_domain(term, it)));
        // The first pod of a group with affinity to itself may go to any node that has the topology
        // labels.
        let is_counted = |node: &Value| affinity.iter().any(|term| domain(term, node).is_some());
        let first = !peer_nodes().any(is_counted)
            && is_peer(pod)
            && affinity.iter().all(|term| domain(term, node).is_some());
        !violates_anti_affinity && (affinity.is_empty() || has_peer_in_domain || first)
    }
}
