//! The Service `kube-system/kube-dns`. It reserves the address of the cluster's DNS and makes it
//! visible.
//!
//! It needs no endpoints, because each node answers its own pods' queries. If a user adds
//! endpoints, they are used instead. While the built-in DNS is disabled, a missing Service is not
//! created, so that an add-on can bring its own.
//!
//! While another implementation serves Services, a label tells it to leave this one alone.
//! kube-proxy and Cilium would reject queries to a Service without endpoints.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::meta::{PROXY_NAME, PROXY_NAME_LABEL};
use kontiki_base::resources::{CONFIG_MAPS, NAMESPACES, SERVICES};
use kontiki_queries::{cluster_settings, is_cluster_settings};

use crate::framework::prelude::*;

const NAMESPACE: &str = "kube-system";
const NAME: &str = "kube-dns";

pub struct ClusterDns;

impl Controller for ClusterDns {
    fn name(&self) -> &'static str {
        "cluster-dns-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![NAMESPACES => if_kube_dns, SERVICES => if_kube_dns, CONFIG_MAPS => if_kube_dns]
    }

    fn initial_keys(&self) -> Vec<WorkKey> {
        vec![WorkKey::singleton()]
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let disabled = cluster_settings(view.snapshot).disabled;
        match view.snapshot.find(SERVICES, NAMESPACE, NAME) {
            Some(found) => plan.edit(&found, |service| {
                // With a selector, an add-on's pods answer, and the other proxy must lead to them.
                let is_built_in = !disabled.dns && service["spec"]["selector"].is_null();
                set_proxy_name(&mut service["metadata"], is_built_in && disabled.services);
            }),
            None if !disabled.dns && namespace_is_active(view, NAMESPACE) => {
                plan.create(&service(&view.settings.service_cidr.dns_ip().to_string()));
            }
            None => {}
        }
        Ok(plan)
    }
}

/// Adds or removes the label. A user's own value stays.
fn set_proxy_name(metadata: &mut serde_json::Value, is_wanted: bool) {
    let current = metadata.get("labels").and_then(|labels| labels.get(PROXY_NAME_LABEL));
    let is_absent = current.is_none();
    let is_ours = current.is_some_and(|it| it == PROXY_NAME);
    if is_wanted && is_absent {
        metadata["labels"][PROXY_NAME_LABEL] = PROXY_NAME.into();
    } else if !is_wanted
        && is_ours
        && let Some(labels) = metadata["labels"].as_object_mut()
    {
        labels.remove(PROXY_NAME_LABEL);
    }
}

fn if_kube_dns(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let key = &object.key;
    let is_relevant = match &key.resource {
        NAMESPACES => &*key.name == NAMESPACE,
        CONFIG_MAPS => is_cluster_settings(key),
        _ => &*key.namespace == NAMESPACE && &*key.name == NAME,
    };
    is_relevant.then(WorkKey::singleton).into_iter().collect()
}

/// The Service as kubeadm creates it, with the labels by which `kubectl cluster-info` and other
/// tools find it.
fn service(ip: &str) -> Service {
    let labels = [
        ("k8s-app", "kube-dns"),
        ("kubernetes.io/cluster-service", "true"),
        ("kubernetes.io/name", "CoreDNS"),
    ];
    let port = |name: &str, protocol: &str| ServicePort {
        name: Some(name.to_owned()),
        port: 53,
        protocol: Some(protocol.to_owned()),
        target_port: Some(IntOrString::Int(53)),
        ..ServicePort::default()
    };
    Service {
        metadata: ObjectMeta {
            name: Some(NAME.to_owned()),
            namespace: Some(NAMESPACE.to_owned()),
            labels: Some(BTreeMap::from(
                labels.map(|(key, value)| (key.to_owned(), value.to_owned())),
            )),
            ..ObjectMeta::default()
        },
        spec: Some(ServiceSpec {
            type_: Some("ClusterIP".to_owned()),
            cluster_ip: Some(ip.to_owned()),
            cluster_ips: Some(vec![ip.to_owned()]),
            ip_families: Some(vec!["IPv4".to_owned()]),
            ip_family_policy: Some("SingleStack".to_owned()),
            session_affinity: Some("None".to_owned()),
            ports: Some(vec![port("dns", "UDP"), port("dns-tcp", "TCP")]),
            ..ServiceSpec::default()
        }),
        status: None,
    }
}
