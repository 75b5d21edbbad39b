//! The steps to take before an upgrade to 0.3.0, each with functions that detect the objects to
//! which it applies. Steps that cannot be detected from objects are only in the manual.

use std::sync::Arc;

use anyhow::Result;
use k8s_openapi::api::core::v1::{
    ConfigMap, Container, PersistentVolume, PersistentVolumeClaim, Pod, Secret, Service,
};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass, NetworkPolicy, NetworkPolicyPeer};
use k8s_openapi::api::storage::v1::CSIDriver;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::annotation;
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_apimachinery::volumes::{CLASS_ANNOTATION, claim_volume_name};
use kontiki_client::typed::{Decode as _, containers, init_containers, name_of, namespace_of};
use kontiki_policy::network_policy::policy_excess;
use kontiki_routes::proxy_roles::{ROLES, Role};
use kontiki_routes::{ProblemKind, ingress};
use serde_json::Value;

use super::Preparation;

/// The version of all builds between 0.2.0 and 0.3.0.
pub const DEVELOPMENT: &str = "0.3.0-dev";
const RELEASE: &str = "0.3.0";

const DEPLOYMENTS: &str = "/apis/apps/v1/deployments";
const INGRESSES: &str = "/apis/networking.k8s.io/v1/ingresses";
const JOBS: &str = "/apis/batch/v1/jobs";
const PODS: &str = "/api/v1/pods";
const POLICIES: &str = "/apis/networking.k8s.io/v1/networkpolicies";

pub static PREPARATIONS: &[Preparation] = &[
    Preparation {
        title: "Split Ingresses and NetworkPolicies that exceed the new limits",
        since: DEVELOPMENT,
        detectors: &[(INGRESSES, is_ingress_too_large), (POLICIES, is_policy_too_large)],
    },
    Preparation {
        title: "Pods can only send from their own addresses",
        since: DEVELOPMENT,
        detectors: &[(PODS, can_change_its_addresses)],
    },
    Preparation {
        title: "Check NetworkPolicies with broad selectors",
        since: DEVELOPMENT,
        detectors: &[(POLICIES, admits_proxy)],
    },
    Preparation {
        title: "Check Gateways",
        since: DEVELOPMENT,
        detectors: &[("/apis/gateway.networking.k8s.io/v1/gateways", |_| Ok(true))],
    },
    Preparation {
        title: "Check Ingresses for ingress-nginx",
        since: DEVELOPMENT,
        detectors: &[(INGRESSES, is_for_nginx)],
    },
    Preparation {
        title: "One container's `ephemeral-storage` limit now limits its whole pod",
        since: DEVELOPMENT,
        detectors: &[(PODS, has_partial_storage_limits)],
    },
    Preparation {
        title: "Pending claims without a `storageClassName` get the default class",
        since: DEVELOPMENT,
        detectors: &[("/api/v1/persistentvolumeclaims", is_pending_without_class)],
    },
    Preparation {
        title: "Review Compose files before the next `compose up`",
        since: RELEASE,
        detectors: &[(DEPLOYMENTS, is_of_compose), (JOBS, is_of_compose)],
    },
    Preparation {
        title: "Give a CSIDriver `volumeLifecycleModes: [Ephemeral]`",
        since: RELEASE,
        detectors: &[("/apis/storage.k8s.io/v1/csidrivers", refuses_inline_volumes)],
    },
    Preparation {
        title: "Admit the proxy in the NetworkPolicies of pods that serve another namespace's `auth-url`",
        since: RELEASE,
        detectors: &[(INGRESSES, has_foreign_auth_url)],
    },
    Preparation {
        title: "Check Gateways and LoadBalancer Services if you use `reserved-hosts`",
        since: RELEASE,
        detectors: &[("/api/v1/namespaces/kube-system/configmaps", reserves_hosts)],
    },
    Preparation {
        title: "List `ReadWriteOnce` or `ReadWriteMany` first in a CSI volume that pods write to",
        since: RELEASE,
        detectors: &[("/api/v1/persistentvolumes", lists_read_only_first)],
    },
];

/// A resolver that finds no objects. It is good enough to measure the routes of an Ingress, because
/// their size hardly depends on the Services and Secrets that the Ingress names.
struct NoObjects;

impl ingress::Resolver for NoObjects {
    fn ingress_class(&self, _: &str) -> Option<Arc<IngressClass>> {
        None
    }

    fn secret(&self, _: &str, _: &str) -> Option<Arc<Secret>> {
        None
    }

    fn service(&self, _: &str, _: &str) -> Option<Arc<Service>> {
        None
    }
}

fn is_ingress_too_large(object: &Value) -> Result<bool> {
    let translation =
        ingress::translate(&Ingress::decode(object)?, ingress::Claim::Own, &NoObjects);
    Ok(translation.problems.iter().any(|it| it.kind == ProblemKind::TooLarge))
}

fn is_for_nginx(object: &Value) -> Result<bool> {
    let ingress = Ingress::decode(object)?;
    let mut annotations = ingress.metadata.annotations.iter().flatten();
    Ok(ingress::class_of(&ingress) == Some("nginx")
        || annotations.any(|(key, _)| key.starts_with("nginx.ingress.kubernetes.io/")))
}

fn has_foreign_auth_url(object: &Value) -> Result<bool> {
    let ingress = Ingress::decode(object)?;
    let url = annotation(&ingress.metadata, "nginx.ingress.kubernetes.io/auth-url");
    Ok(url.is_some_and(|it| !it.contains(&format!(".{}.svc", namespace_of(&ingress)))))
}

fn is_policy_too_large(object: &Value) -> Result<bool> {
    Ok(NetworkPolicy::decode(object)?.spec.as_ref().and_then(policy_excess).is_some())
}

fn admits_proxy(object: &Value) -> Result<bool> {
    let policy = NetworkPolicy::decode(object)?;
    let selects = |peer: &NetworkPolicyPeer, role: &Role| {
        let matches = |selector, labels| {
            LabelSelector::from_object(selector).is_ok_and(|it| it.matches(&labels))
        };
        let selects_namespace = match &peer.namespace_selector {
            Some(selector) => matches(selector, role.namespace_labels()),
            None => peer.pod_selector.is_some() && namespace_of(&policy) == role.namespace,
        };
        selects_namespace && peer.pod_selector.as_ref().is_none_or(|it| matches(it, role.labels()))
    };
    let rules = policy.spec.iter().flat_map(|it| it.ingress.or_empty());
    let mut peers = rules.flat_map(|it| it.from.or_empty());
    Ok(peers.any(|peer| ROLES.iter().any(|role| selects(peer, role))))
}

fn can_change_its_addresses(object: &Value) -> Result<bool> {
    let pod = Pod::decode(object)?;
    let all = containers(&pod).iter().chain(init_containers(&pod));
    let is_network_admin = all.filter_map(|it| it.security_context.as_ref()).any(|context| {
        let mut added = context.capabilities.iter().flat_map(|it| it.add.or_empty());
        context.privileged == Some(true)
            || added.any(|it| matches!(&*it.to_uppercase(), "NET_ADMIN" | "CAP_NET_ADMIN" | "ALL"))
    });
    Ok(is_network_admin && pod.spec.is_some_and(|it| it.host_network != Some(true)))
}

fn has_partial_storage_limits(object: &Value) -> Result<bool> {
    let pod = Pod::decode(object)?;
    let is_limited = |container: &Container| {
        let limits = container.resources.as_ref().and_then(|it| it.limits.as_ref());
        limits.is_some_and(|it| it.contains_key("ephemeral-storage"))
    };
    let all = || containers(&pod).iter().chain(init_containers(&pod));
    Ok(all().any(is_limited) && !all().all(is_limited))
}

fn is_pending_without_class(object: &Value) -> Result<bool> {
    let claim = PersistentVolumeClaim::decode(object)?;
    Ok(claim_volume_name(&claim).is_empty()
        && annotation(&claim.metadata, CLASS_ANNOTATION).is_none()
        && claim.spec.is_some_and(|it| it.storage_class_name.is_none()))
}

fn lists_read_only_first(object: &Value) -> Result<bool> {
    let spec = PersistentVolume::decode(object)?.spec.filter(|it| it.csi.is_some());
    let modes = spec.and_then(|it| it.access_modes);
    Ok(matches!(modes.or_empty(), [first, _, ..] if first == "ReadOnlyMany"))
}

fn refuses_inline_volumes(object: &Value) -> Result<bool> {
    let modes = CSIDriver::decode(object)?.spec.volume_lifecycle_modes;
    Ok(!modes.or_empty().iter().any(|it| it == "Ephemeral"))
}

fn reserves_hosts(object: &Value) -> Result<bool> {
    let map = ConfigMap::decode(object)?;
    Ok(name_of(&map) == kontiki_settings::NAME
        && map.data.is_some_and(|it| it.contains_key("reserved-hosts")))
}

fn is_of_compose(object: &Value) -> Result<bool> {
    Ok(object["metadata"]["labels"]["kontiki.io/compose-project"].is_string())
}
