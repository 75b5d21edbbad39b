//! A naive reference implementation of the filters. It follows the Kubernetes documentation and caches nothing.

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

fn requirement(it: &Value, value: Option<&str>) -> bool {
    let values = list(&it["values"]);
    let listed = value.is_some_and(|value| values.iter().any(|one| text(one) == value));
    let number = |text: &str| text.parse::<i64>().ok();
    let operands = value
        .and_then(number)
        .zip(values.first().and_then(|it| number(text(it))));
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
    let mut hard = list(&node["spec"]["taints"])
        .iter()
        .filter(|taint| taint["effect"] != "PreferNoSchedule");
    hard.all(|taint| tolerates(pod, taint))
}

fn matches_node_affinity(pod: &Value, node: &Value) -> bool {
    let labels = &node["metadata"]["labels"];
    let mut selector = pod["spec"]["nodeSelector"]
        .as_object()
        .into_iter()
        .flatten();
    let required = &pod["spec"]["affinity"]["nodeAffinity"];
    let required = &required["requiredDuringSchedulingIgnoredDuringExecution"];
    selector.all(|(key, value)| &labels[key] == value)
        && (required.is_null()
            || list(&required["nodeSelectorTerms"])
                .iter()
                .any(|it| term(it, node)))
}

fn term(term: &Value, node: &Value) -> bool {
    let labels = &node["metadata"]["labels"];
    let (expressions, fields) = (list(&term["matchExpressions"]), list(&term["matchFields"]));
    !(expressions.is_empty() && fields.is_empty())
        && expressions
            .iter()
            .all(|it| requirement(it, labels[text(&it["key"])].as_str()))
        && fields
            .iter()
            .all(|it| requirement(it, node["metadata"]["name"].as_str()))
}

fn milli(quantity: &Value) -> i64 {
    match text(quantity).strip_suffix('m') {
        Some(milli) => milli.parse().unwrap(),
        None => text(quantity).parse::<i64>().unwrap_or(0) * 1000,
    }
}

/// A pod's effective CPU request: that of its containers and sidecars, or the peak during initialization if that is higher.
fn cpu(pod: &Value) -> i64 {
    let request = |container: &Value| milli(&container["resources"]["requests"]["cpu"]);
    let mut running: i64 = list(&pod["spec"]["containers"]).iter().map(request).sum();
    let (mut sidecars, mut peak) = (0, 0);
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
    let ports = list(&pod["spec"]["containers"])
        .iter()
        .flat_map(|container| list(&container["ports"]))
        .filter(|port| !port["hostPort"].is_null());
    ports
        .map(|port| {
            (
                &port["hostPort"],
                port["hostIP"].as_str().unwrap_or("0.0.0.0"),
            )
        })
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
        self.pods
            .values()
            .filter_map(|(pod, other_node)| Some((pod, self.nodes.get(other_node)?)))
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
            (
                "NodeUnschedulable",
                node["spec"]["unschedulable"] != true || tolerates(pod, &cordon),
            ),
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
        all.into_iter()
            .filter(|(_, admits)| !admits)
            .map(|(plugin, _)| plugin)
            .collect()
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

    /// The volume of a bound claim may have a node affinity. Unbound claims can be provisioned on any node.
    fn can_access_volumes(&self, pod: &Value, node: &Value) -> bool {
        claims(pod).all(|name| {
            let volume = text(&self.claims[name]["spec"]["volumeName"]);
            let required = self
                .volumes
                .get(volume)
                .map(|it| &it["spec"]["nodeAffinity"]["required"]);
            required.is_none_or(|it| {
                it.is_null()
                    || list(&it["nodeSelectorTerms"])
                        .iter()
                        .any(|it| term(it, node))
            })
        })
    }

    fn satisfies_spread(&self, pod: &Value, node: &Value) -> bool {
        let hard: Vec<_> = list(&pod["spec"]["topologySpreadConstraints"])
            .iter()
            .filter(|it| it["whenUnsatisfiable"] == "DoNotSchedule")
            .collect();
        let domain = |it: &Value, node: &Value| {
            let value = node["metadata"]["labels"][text(&it["topologyKey"])].as_str();
            value.map(str::to_owned)
        };
        hard.iter().all(|constraint| {
            let selected = |other: &Value| {
                let keys = list(&constraint["matchLabelKeys"]).iter().map(text);
                let (own_labels, other_labels) =
                    (&pod["metadata"]["labels"], &other["metadata"]["labels"]);
                selects(&constraint["labelSelector"], other_labels)
                    && keys
                        .clone()
                        .filter(|key| own_labels[key].is_string())
                        .all(|key| own_labels[key] == other_labels[key])
            };
            let counts = |node: &Value| {
                hard.iter().all(|it| domain(it, node).is_some())
                    && (constraint["nodeAffinityPolicy"] == "Ignore"
                        || matches_node_affinity(pod, node))
                    && (constraint["nodeTaintsPolicy"] != "Honor" || tolerates_taints(pod, node))
            };
            let mut pods: BTreeMap<Option<String>, i64> = BTreeMap::new();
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
            let min_count = pods.values().min().copied().filter(|_| enough).unwrap_or(0);
            let node_domain = domain(constraint, node);
            let after = pods.get(&node_domain).copied().unwrap_or(0) + i64::from(selected(pod));
            node_domain.is_some() && after - min_count <= constraint["maxSkew"].as_i64().unwrap()
        })
    }

    /// Whether an affinity term of the pod `owner` matches the pod `other`.
    fn term_matches(&self, term: &Value, owner: &Value, other: &Value) -> bool {
        let namespace = &other["metadata"]["namespace"];
        let (names, by_label) = (list(&term["namespaces"]), &term["namespaceSelector"]);
        let in_namespace = if names.is_empty() && by_label.is_null() {
            namespace == &owner["metadata"]["namespace"]
        } else {
            names.contains(namespace) || selects(by_label, &self.namespaces[text(namespace)])
        };
        let (own_labels, other_labels) =
            (&owner["metadata"]["labels"], &other["metadata"]["labels"]);
        let keys = |name: &str| {
            let keys = list(&term[name]).iter().map(text);
            keys.filter(|key| own_labels[key].is_string())
                .collect::<Vec<_>>()
        };
        in_namespace
            && selects(&term["labelSelector"], other_labels)
            && keys("matchLabelKeys")
                .iter()
                .all(|key| own_labels[key] == other_labels[key])
            && keys("mismatchLabelKeys")
                .iter()
                .all(|key| own_labels[key] != other_labels[key])
    }

    fn satisfies_pod_affinity(&self, pod: &Value, node: &Value) -> bool {
        let terms = |pod: &Value, rule: &str| {
            let rules = &pod["spec"]["affinity"][rule];
            list(&rules["requiredDuringSchedulingIgnoredDuringExecution"]).to_vec()
        };
        let domain = |term: &Value, node: &Value| {
            let value = node["metadata"]["labels"][text(&term["topologyKey"])].as_str();
            value.map(str::to_owned)
        };
        let same_domain = |term: &Value, other_node: &Value| {
            domain(term, node).is_some() && domain(term, node) == domain(term, other_node)
        };
        let violates_own = terms(pod, "podAntiAffinity").iter().any(|term| {
            let mut placed = self.placed();
            placed.any(|(other, other_node)| {
                self.term_matches(term, pod, other) && same_domain(term, other_node)
            })
        });
        let violates_existing = self.placed().any(|(other, other_node)| {
            let terms = terms(other, "podAntiAffinity");
            terms
                .iter()
                .any(|term| self.term_matches(term, other, pod) && same_domain(term, other_node))
        });
        let affinity = terms(pod, "podAffinity");
        let matches_affinity = |other: &Value| {
            affinity
                .iter()
                .all(|term| self.term_matches(term, pod, other))
        };
        let peers: Vec<_> = self
            .placed()
            .filter(|(other, _)| matches_affinity(other))
            .collect();
        let has_peer_in_domain = affinity.iter().all(|term| {
            peers
                .iter()
                .any(|(_, other_node)| same_domain(term, other_node))
        });
        // The first pod of a group with affinity to itself may go to any node that has the topology labels.
        let counted = |(_, other_node): &(&Value, &Value)| {
            affinity
                .iter()
                .any(|term| domain(term, other_node).is_some())
        };
        let first = !peers.iter().any(counted)
            && matches_affinity(pod)
            && affinity.iter().all(|term| domain(term, node).is_some());
        !violates_own && !violates_existing && (affinity.is_empty() || has_peer_in_domain || first)
    }
}
