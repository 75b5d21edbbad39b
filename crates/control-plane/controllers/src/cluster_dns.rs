//! The Service `kube-system/kube-dns`. It reserves the address of the cluster's DNS and makes it visible.
//!
//! It needs no endpoints: each node answers its own pods there. Endpoints that somebody gives it are used instead.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_state::Object;

use crate::plan::Plan;
use crate::service_account::lives;
use crate::view::View;
use crate::{Controller, Error, Watch, WorkKey};

const NAMESPACE: &str = "kube-system";
const NAME: &str = "kube-dns";

/// The controller.
pub struct ClusterDns;

impl Controller for ClusterDns {
    fn name(&self) -> &'static str {
        "cluster-dns-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[
            Watch {
                resource: "namespaces",
                map: if_ours,
            },
            Watch {
                resource: "services",
                map: if_ours,
            },
        ]
    }

    fn initial(&self) -> Vec<WorkKey> {
        vec![WorkKey::all()]
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        let missing = view.snapshot.find("services", NAMESPACE, NAME).is_none();
        if missing && lives(view, NAMESPACE) {
            plan.create(&service(&view.settings.cluster_dns_ip));
        }
        Ok(plan)
    }
}

fn if_ours(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let key = &object.key;
    let ours = match &*key.resource {
        "namespaces" => &*key.name == NAMESPACE,
        _ => &*key.namespace == NAMESPACE && &*key.name == NAME,
    };
    ours.then(WorkKey::all).into_iter().collect()
}

/// As kubeadm makes it, with the labels by which `kubectl cluster-info` and others find it.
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
