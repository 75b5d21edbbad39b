//! The Service `kube-system/kube-dns`. It reserves the address of the cluster's DNS and makes it
//! visible.
//!
//! It needs no endpoints, because each node answers its own pods' queries. If a user adds
//! endpoints, they are used instead. While the built-in DNS is disabled, a missing Service is not
//! created, so that an add-on can bring its own.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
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
        let missing = view.snapshot.find(SERVICES, NAMESPACE, NAME).is_none();
        let is_enabled = !cluster_settings(view.snapshot).disabled.dns;
        if missing && is_enabled && namespace_is_active(view, NAMESPACE) {
            plan.create(&service(&view.settings.service_cidr.dns_ip().to_string()));
        }
        Ok(plan)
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
