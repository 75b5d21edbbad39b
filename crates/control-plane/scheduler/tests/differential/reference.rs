//! The rules of the filters as the documentation has them: all pods and nodes looked at each time, nothing kept.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// A cluster, object by object.
#[derive(Default)]
pub struct World {
    pub nodes: BTreeMap<String, Value>,
    /// Labels of namespaces.
    pub namespaces: BTreeMap<String, Value>,
    /// Pods with the node that they are on.
    pub pods: BTreeMap<String, (Value, String)>,
    /// Claims of the namespace `a`, by name.
    pub claims: BTreeMap<String, Value>,
    pub volumes: BTreeMap<String, Value>,
    /// How many volumes a node takes.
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
    let pair = value
        .and_then(number)
        .zip(values.first().and_then(|it| number(text(it))));
    match text(&it["operator"]) {
        "In" => listed,
        "NotIn" => !listed,
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        "Gt" => pair.is_some_and(|(has, asked)| has > asked),
        "Lt" => pair.is_some_and(|(has, asked)| has < asked),
        other => panic!("operator {other}"),
    }
}

/// An absent selector selects nothing, an empty one everything.
fn selects(selector: &Value, labels: &Value) -> bool {
    let pairs = selector["matchLabels"].as_object();
    let mut pairs = pairs.into_iter().flatten();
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

fn taints_allow(pod: &Value, node: &Value) -> bool {
    let taints = list(&node["spec"]["taints"]).iter();
    let mut hard = taints.filter(|taint| taint["effect"] != "PreferNoSchedule");
    hard.all(|taint| tolerates(pod, taint))
}

fn is_admitted(pod: &Value, node: &Value) -> bool {
    let labels = &node["metadata"]["labels"];
    let selector = pod["spec"]["nodeSelector"].as_object();
    let mut selector = selector.into_iter().flatten();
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

/// CPU of containers and sidecars together, or of the worst moment before they run.
fn cpu(pod: &Value) -> i64 {
    let of = |container: &Value| milli(&container["resources"]["requests"]["cpu"]);
    let mut running: i64 = list(&pod["spec"]["containers"]).iter().map(of).sum();
    let (mut sidecars, mut worst) = (0, 0);
    for container in list(&pod["spec"]["initContainers"]) {
        worst = worst.max(sidecars + of(container));
        if container["restartPolicy"] == "Always" {
            sidecars += of(container);
        }
    }
    running += sidecars;
    running.max(worst) + milli(&pod["spec"]["overhead"]["cpu"])
}

fn ports(pod: &Value) -> Vec<(&Value, &str)> {
    let containers = list(&pod["spec"]["containers"]).iter();
    let ports = containers.flat_map(|container| list(&container["ports"]));
    let ports = ports.filter(|port| !port["hostPort"].is_null());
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
    let volumes = list(&pod["spec"]["volumes"]).iter();
    volumes.map(|volume| text(&volume["persistentVolumeClaim"]["claimName"]))
}

impl World {
    fn on<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a Value> {
        let pods = self.pods.values().filter(move |(_, on)| on == node);
        pods.map(|(pod, _)| pod)
    }

    /// Pods with the node that they are on, where that is known.
    fn placed(&self) -> impl Iterator<Item = (&Value, &Value)> {
        let pods = self.pods.values();
        pods.filter_map(|(pod, on)| Some((pod, self.nodes.get(on)?)))
    }

    /// Whether no node will do, whatever it is like.
    pub fn is_hopeless(&self, pod: &Value) -> bool {
        claims(pod).any(|name| !self.claims.contains_key(name))
    }

    /// The filters that refuse a node.
    pub fn refusals(&self, pod: &Value, name: &str) -> BTreeSet<&'static str> {
        let node = &self.nodes[name];
        let cordon =
            serde_json::json!({"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"});
        let all = [
            (
                "NodeUnschedulable",
                node["spec"]["unschedulable"] != true || tolerates(pod, &cordon),
            ),
            ("TaintToleration", taints_allow(pod, node)),
            ("NodeAffinity", is_admitted(pod, node)),
            ("NodePorts", self.has_ports(pod, name)),
            ("NodeResourcesFit", self.has_room(pod, name)),
            ("VolumeRestrictions", self.is_alone(pod)),
            ("NodeVolumeLimits", self.attaches(pod, name)),
            ("VolumeBinding", self.has_volumes(pod, node)),
            ("PodTopologySpread", self.is_even(pod, node)),
            ("InterPodAffinity", self.is_good_company(pod, node)),
        ];
        all.into_iter()
            .filter(|(_, admits)| !admits)
            .map(|(plugin, _)| plugin)
            .collect()
    }

    fn has_ports(&self, pod: &Value, node: &str) -> bool {
        let used: Vec<_> = self.on(node).flat_map(ports).collect();
        let any = "0.0.0.0";
        ports(pod).iter().all(|(port, ip)| {
            used.iter()
                .all(|(other, at)| other != port || (at != ip && *at != any && *ip != any))
        })
    }

    fn has_room(&self, pod: &Value, node: &str) -> bool {
        let all = &self.nodes[node]["status"]["allocatable"];
        let used: i64 = self.on(node).map(cpu).sum();
        (cpu(pod) == 0 || used + cpu(pod) <= milli(&all["cpu"]))
            && ((self.on(node).count() + 1) as i64) * 1000 <= milli(&all["pods"])
    }

    fn is_alone(&self, pod: &Value) -> bool {
        claims(pod).all(|name| {
            let modes = list(&self.claims[name]["spec"]["accessModes"]);
            let mut pods = self.pods.values();
            !modes.iter().any(|mode| mode == "ReadWriteOncePod")
                || !pods.any(|(other, _)| claims(other).any(|it| it == name))
        })
    }

    fn attaches(&self, pod: &Value, node: &str) -> bool {
        let there: BTreeSet<&str> = self.on(node).flat_map(claims).collect();
        let all: BTreeSet<&str> = there.iter().copied().chain(claims(pod)).collect();
        let limit = self.limits.get(node).copied().unwrap_or(i64::MAX);
        all.len() == there.len() || all.len() as i64 <= limit
    }

    /// Bound claims have a volume that may say where it can be reached; others are served anywhere.
    fn has_volumes(&self, pod: &Value, node: &Value) -> bool {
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

    fn is_even(&self, pod: &Value, node: &Value) -> bool {
        let constraints = list(&pod["spec"]["topologySpreadConstraints"]).iter();
        let hard: Vec<_> = constraints
            .filter(|it| it["whenUnsatisfiable"] == "DoNotSchedule")
            .collect();
        let domain = |it: &Value, node: &Value| {
            let value = node["metadata"]["labels"][text(&it["topologyKey"])].as_str();
            value.map(str::to_owned)
        };
        hard.iter().all(|constraint| {
            let selected = |other: &Value| {
                let keys = list(&constraint["matchLabelKeys"]).iter().map(text);
                let (own, its) = (&pod["metadata"]["labels"], &other["metadata"]["labels"]);
                selects(&constraint["labelSelector"], its)
                    && keys
                        .clone()
                        .filter(|key| own[key].is_string())
                        .all(|key| own[key] == its[key])
            };
            let counts = |node: &Value| {
                hard.iter().all(|it| domain(it, node).is_some())
                    && (constraint["nodeAffinityPolicy"] == "Ignore" || is_admitted(pod, node))
                    && (constraint["nodeTaintsPolicy"] != "Honor" || taints_allow(pod, node))
            };
            let mut pods: BTreeMap<Option<String>, i64> = BTreeMap::new();
            for node in self.nodes.values().filter(|node| counts(node)) {
                pods.entry(domain(constraint, node)).or_default();
            }
            for (other, on) in self.placed().filter(|(_, on)| counts(on)) {
                let counted = other["metadata"]["namespace"] == pod["metadata"]["namespace"]
                    && other["metadata"]["deletionTimestamp"].is_null()
                    && selected(other);
                *pods.entry(domain(constraint, on)).or_default() += i64::from(counted);
            }
            let enough = pods.len() as i64 >= constraint["minDomains"].as_i64().unwrap_or(1);
            let least = pods.values().min().copied().filter(|_| enough).unwrap_or(0);
            let here = domain(constraint, node);
            let after = pods.get(&here).copied().unwrap_or(0) + i64::from(selected(pod));
            here.is_some() && after - least <= constraint["maxSkew"].as_i64().unwrap()
        })
    }

    /// Whether a term of `owner` is about `other`.
    fn is_about(&self, term: &Value, owner: &Value, other: &Value) -> bool {
        let namespace = &other["metadata"]["namespace"];
        let (names, by_label) = (list(&term["namespaces"]), &term["namespaceSelector"]);
        let in_namespace = if names.is_empty() && by_label.is_null() {
            namespace == &owner["metadata"]["namespace"]
        } else {
            names.contains(namespace) || selects(by_label, &self.namespaces[text(namespace)])
        };
        let (own, its) = (&owner["metadata"]["labels"], &other["metadata"]["labels"]);
        let keys = |name: &str| {
            let keys = list(&term[name]).iter().map(text);
            keys.filter(|key| own[key].is_string()).collect::<Vec<_>>()
        };
        in_namespace
            && selects(&term["labelSelector"], its)
            && keys("matchLabelKeys")
                .iter()
                .all(|key| own[key] == its[key])
            && keys("mismatchLabelKeys")
                .iter()
                .all(|key| own[key] != its[key])
    }

    fn is_good_company(&self, pod: &Value, node: &Value) -> bool {
        let terms = |pod: &Value, rule: &str| {
            let rules = &pod["spec"]["affinity"][rule];
            list(&rules["requiredDuringSchedulingIgnoredDuringExecution"]).to_vec()
        };
        let domain = |term: &Value, node: &Value| {
            let value = node["metadata"]["labels"][text(&term["topologyKey"])].as_str();
            value.map(str::to_owned)
        };
        let together = |term: &Value, on: &Value| {
            domain(term, node).is_some() && domain(term, node) == domain(term, on)
        };
        let avoided = terms(pod, "podAntiAffinity").iter().any(|term| {
            let mut placed = self.placed();
            placed.any(|(other, on)| self.is_about(term, pod, other) && together(term, on))
        });
        let avoids = self.placed().any(|(other, on)| {
            let terms = terms(other, "podAntiAffinity");
            terms
                .iter()
                .any(|term| self.is_about(term, other, pod) && together(term, on))
        });
        let wanted = terms(pod, "podAffinity");
        let is_friend = |other: &Value| wanted.iter().all(|term| self.is_about(term, pod, other));
        let friends: Vec<_> = self
            .placed()
            .filter(|(other, _)| is_friend(other))
            .collect();
        let near = wanted
            .iter()
            .all(|term| friends.iter().any(|(_, on)| together(term, on)));
        // The first of a kind that wants to be among its own may go anywhere that has the labels.
        let counted =
            |(_, on): &(&Value, &Value)| wanted.iter().any(|term| domain(term, on).is_some());
        let first = !friends.iter().any(counted)
            && is_friend(pod)
            && wanted.iter().all(|term| domain(term, node).is_some());
        !avoided && !avoids && (wanted.is_empty() || near || first)
    }
}
