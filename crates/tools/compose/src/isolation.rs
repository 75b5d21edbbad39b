//! Creates NetworkPolicies that keep services apart if they have no network in common.
//!
//! Each pod has a label for each of its networks, and the policy of a network admits the pods with
//! that label. Policies add up, so a service admits every service with which it shares a network.
//! If all services share a network, the project gets no policy, so that other pods can still reach
//! it.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::networking::v1::{
    NetworkPolicy, NetworkPolicyEgressRule, NetworkPolicyIngressRule, NetworkPolicyPeer,
    NetworkPolicyPort, NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::annotation;
use kontiki_client::typed::service_ports;
use kontiki_pod_options::{NETWORK_LABEL_PREFIX, NETWORKS_ANNOTATION, Networks};

use crate::fields::{Labels, labels, non_empty, selector, set_label};
use crate::mapping::Warnings;
use crate::names::{NAME, Names, PART_OF, PUBLISHED, unique_name};
use crate::service::{Service, is_headless};

/// The label of pods whose networks are all `internal`, so that they cannot reach the outside.
const INTERNAL: &str = "kontiki.io/compose-internal";

/// Labels the pods of the services, and returns the policies. `internal` has the names of the
/// networks that are marked `internal`.
pub fn policies(
    services: &mut [Service],
    internal: &BTreeSet<String>,
    names: &Names<'_>,
    warnings: &Warnings,
) -> Vec<NetworkPolicy> {
    let mut attached: Vec<(&Service, BTreeSet<String>)> = Vec::new();
    for service in services {
        let networks = networks_of(service);
        if service.workload.pod_spec().is_some_and(|it| it.host_network == Some(true)) {
            continue;
        }
        let metadata = service.workload.pod_metadata_mut();
        for network in &networks {
            set_label(metadata, &network_label(network), "");
        }
        if networks.is_subset(internal) {
            set_label(metadata, INTERNAL, "");
        }
        attached.push((service, networks));
    }
    let are_apart = |(_, own): &(_, BTreeSet<String>)| {
        own.is_subset(internal) || attached.iter().any(|(_, other)| own.is_disjoint(other))
    };
    if !attached.iter().any(are_apart) {
        return Vec::new();
    }
    if names.existing.has_other_policies {
        warnings.push(
            "networks: services without a common network are not kept apart, and internal networks \
             are not closed. The project's NetworkPolicies are not created, because they would \
             weaken other policies in the namespace. Give the project its own namespace.",
        );
        return Vec::new();
    }
    let networks: BTreeSet<&String> = attached.iter().flat_map(|(_, own)| own).collect();
    let mut policies: Vec<NetworkPolicy> =
        networks.iter().map(|network| admit_members(network, names)).collect();
    if attached.iter().any(|(_, own)| own.is_subset(internal)) {
        let spec = deny(&["Ingress", "Egress"]);
        policies.push(policy(names, "internal", labels(&[(INTERNAL, "")]), spec));
        let closed = networks.iter().filter(|network| internal.contains(**network));
        policies.extend(closed.map(|network| reach_members(network, names)));
    }
    for (service, own) in &attached {
        let Some(policy) = admit_to_published_ports(service, names) else { continue };
        if own.is_subset(internal) {
            warnings.push(format!(
                "services.{}.ports: unlike under Docker, these ports are published although all \
                 networks of the service are internal",
                service.name
            ));
        }
        policies.push(policy);
    }
    policies
}

fn networks_of(service: &Service) -> BTreeSet<String> {
    service
        .services
        .iter()
        .filter_map(|it| annotation(&it.metadata, NETWORKS_ANNOTATION))
        .filter_map(|it| serde_json::from_str::<Networks>(it).ok())
        .flat_map(|networks| networks.names.into_keys())
        .collect()
}

fn network_label(network: &str) -> String {
    format!("{NETWORK_LABEL_PREFIX}{}", unique_name(network))
}

/// A policy that selects the project's pods with these labels. It leaves out the pods of other
/// projects on a shared network, which have their own policies or none.
fn policy(
    names: &Names<'_>,
    purpose: &str,
    mut labels: Labels,
    mut spec: NetworkPolicySpec,
) -> NetworkPolicy {
    labels.insert(PART_OF.to_owned(), names.label.clone());
    spec.pod_selector = Some(selector(labels));
    let metadata = names.metadata(&unique_name(&format!("{}/{purpose}", names.label)));
    NetworkPolicy { metadata, spec: Some(spec) }
}

/// A spec that allows nothing in these directions.
fn deny(directions: &[&str]) -> NetworkPolicySpec {
    let policy_types = Some(directions.iter().map(|it| (*it).to_owned()).collect());
    NetworkPolicySpec { policy_types, ..Default::default() }
}

fn admit(rule: NetworkPolicyIngressRule) -> NetworkPolicySpec {
    NetworkPolicySpec { ingress: Some(vec![rule]), ..deny(&["Ingress"]) }
}

fn member_labels(network: &str) -> Labels {
    labels(&[(&network_label(network), "")])
}

fn members(network: &str) -> NetworkPolicyPeer {
    NetworkPolicyPeer { pod_selector: Some(selector(member_labels(network))), ..Default::default() }
}

/// A policy that admits the members of a network to each other. It admits the proxy too, because an
/// Ingress takes the place of a reverse proxy such as Traefik, which would be on the network.
fn admit_members(network: &str, names: &Names<'_>) -> NetworkPolicy {
    let proxy = NetworkPolicyPeer {
        namespace_selector: Some(selector(labels(&[(
            "kubernetes.io/metadata.name",
            "kube-system",
        )]))),
        pod_selector: Some(selector(labels(&[(NAME, "kontiki-proxy")]))),
        ip_block: None,
    };
    let rule = NetworkPolicyIngressRule { from: Some(vec![members(network), proxy]), ports: None };
    policy(names, &format!("from/{network}"), member_labels(network), admit(rule))
}

fn reach_members(network: &str, names: &Names<'_>) -> NetworkPolicy {
    let rule = NetworkPolicyEgressRule { to: Some(vec![members(network)]), ports: None };
    let spec = NetworkPolicySpec { egress: Some(vec![rule]), ..deny(&["Egress"]) };
    let labels = labels(&[(&network_label(network), ""), (INTERNAL, "")]);
    policy(names, &format!("to/{network}"), labels, spec)
}

/// The spec of a policy that admits everybody to a service's published ports, without its
/// selector; `None` if there are no such ports.
pub fn open_published_ports(service: &Service) -> Option<NetworkPolicySpec> {
    let port = |number: i32, protocol: &str| {
        let port = NetworkPolicyPort {
            port: Some(IntOrString::Int(number)),
            protocol: Some(protocol.to_owned()),
            end_port: None,
        };
        (format!("{number}/{protocol}"), port)
    };
    let published = service.services.iter().filter(|it| !is_headless(it));
    let of_services = published.flat_map(service_ports).filter_map(|it| {
        let Some(IntOrString::Int(number)) = it.target_port else { return None };
        Some(port(number, it.protocol.or_empty()))
    });
    // The node itself is always admitted, so ports at 127.0.0.1 need no rule.
    let on_host = service
        .workload
        .containers()
        .iter()
        .flat_map(|it| it.ports.or_empty())
        .filter(|it| it.host_port.is_some() && !it.host_ip.or_empty().starts_with("127."))
        .map(|it| port(it.container_port, it.protocol.or_empty()));
    let ports: BTreeMap<String, NetworkPolicyPort> = of_services.chain(on_host).collect();
    let ports = non_empty(ports.into_values().collect())?;
    Some(admit(NetworkPolicyIngressRule { from: None, ports: Some(ports) }))
}

fn admit_to_published_ports(service: &Service, names: &Names<'_>) -> Option<NetworkPolicy> {
    let spec = open_published_ports(service)?;
    let label = service.workload.label(NAME);
    let purpose = format!("{}{PUBLISHED}", service.workload.name());
    let mut policy = policy(names, &purpose, labels(&[(NAME, label)]), spec);
    // With this label, `up` keeps the policy while the service's profile is inactive.
    set_label(&mut policy.metadata, NAME, label);
    Some(policy)
}

#[cfg(test)]
mod tests {
    use kontiki_client::json::items;
    use serde_json::{Value, json};

    use crate::Project;
    use crate::names::ONE_OFF;
    use crate::tests::{converted, converted_in};

    const TIERS: &str = "services:
  proxy: {image: a, networks: [front], ports: ['8080:80']}
  app: {image: a, networks: [front, back]}
  db: {image: a, networks: [back]}
  batch: {image: a, network_mode: none}
networks: {front: {}, back: {internal: true}}";

    fn policies_of(project: &Project) -> impl Iterator<Item = &Value> {
        project.shared.iter().filter(|it| it["kind"] == "NetworkPolicy").map(|it| &it["spec"])
    }

    /// Evaluates the policies for a connection. A name that is not a service stands for the
    /// outside.
    fn reaches(project: &Project, from: &str, to: &str, port: u16) -> bool {
        let selects = |selector: &Value, name: &str| {
            let service = project.services.iter().find(|it| it.name == name);
            service.is_some_and(|service| {
                let labels = &service.workload.to_json()["spec"]["template"]["metadata"]["labels"];
                let wanted = selector["matchLabels"].as_object().unwrap();
                wanted.iter().all(|(key, value)| labels[key] == *value)
            })
        };
        let allows = |direction: &str, side: &str, own: &str, peer: &str| {
            let applied: Vec<_> = policies_of(project)
                .filter(|it| items(&it["policyTypes"]).contains(&direction.into()))
                .filter(|it| selects(&it["podSelector"], own))
                .collect();
            let mut rules = applied.iter().flat_map(|it| items(&it[direction.to_lowercase()]));
            applied.is_empty()
                || rules.any(|rule| {
                    items(&rule[side]).iter().any(|it| selects(&it["podSelector"], peer))
                        || items(&rule["ports"]).iter().any(|it| it["port"] == port)
                })
        };
        allows("Egress", "to", from, to) && allows("Ingress", "from", to, from)
    }

    #[test]
    fn services_only_reach_those_on_their_networks() {
        let (project, notes) = converted(TIERS);
        assert_eq!(notes, [""; 0]);
        let all = ["proxy", "app", "db", "batch", "outside"];
        let reached = |from: &str, port| {
            let others = all.into_iter().filter(|to| *to != from);
            others.filter(|to| reaches(&project, from, to, port)).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            all.map(|from| reached(from, 5432)),
            ["app outside", "proxy db outside", "app", "", ""]
        );
        assert_eq!(reached("outside", 80), "proxy");
    }

    #[test]
    fn project_with_one_network_gets_no_policy() {
        let (project, _) = converted(
            "services: {a: {image: a}, b: {image: a}, c: {image: a, network_mode: host}}",
        );
        assert_eq!(policies_of(&project).count(), 0);
    }

    #[test]
    fn policies_of_others_are_not_widened() {
        let other = json!({"kind": "NetworkPolicy", "metadata": {"name": "deny-all"}});
        let (project, notes) = converted_in("shop", TIERS, vec![other]);
        assert_eq!(policies_of(&project).count(), 0);
        assert!(notes[0].contains("are not kept apart"), "{notes:?}");

        let metadata = json!({"name": "run", "labels": {ONE_OFF: "pod"}});
        let of_one_off = json!({"kind": "NetworkPolicy", "metadata": metadata});
        assert_eq!(converted_in("shop", TIERS, vec![of_one_off]).1, [""; 0]);
    }
}
