//! [`ResourceId`], and a constant for each built-in resource that components refer to.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

use serde::{Serialize, Serializer};

/// Identifies a resource in the store: its plural, followed by its API group unless that is the
/// core group (`pods`, `deployments.apps`). All versions of a kind share one id. Ids are ordered,
/// hashed and serialized as their text.
#[derive(Clone, PartialEq, Eq)]
pub struct ResourceId(Repr);

/// An id that has a constant is never `Other`, so equality can be derived, and the constants can be
/// used as patterns.
#[derive(Clone, PartialEq, Eq)]
enum Repr {
    Known(Known),
    Other(Arc<str>),
}

impl ResourceId {
    pub fn new(text: &str) -> Self {
        Self::with_allocator(text, |text| text.into())
    }

    /// Like [`Self::new`], but an id without a constant is copied by `allocate`, which may return a
    /// shared string.
    pub fn with_allocator(text: &str, allocate: impl FnOnce(&str) -> Arc<str>) -> Self {
        Self(Known::parse(text).map_or_else(|| Repr::Other(allocate(text)), Repr::Known))
    }

    /// The id of `plural` in an API group, which is empty for the core group.
    pub fn from_parts(group: &str, plural: &str) -> Self {
        match group {
            "" => Self::new(plural),
            group => Self::new(&[plural, ".", group].concat()),
        }
    }

    pub fn as_str(&self) -> &str {
        match &self.0 {
            Repr::Known(known) => known.as_str(),
            Repr::Other(text) => text,
        }
    }
}

impl Deref for ResourceId {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl From<&Self> for ResourceId {
    fn from(id: &Self) -> Self {
        id.clone()
    }
}

impl PartialEq<&Self> for ResourceId {
    fn eq(&self, other: &&Self) -> bool {
        self == *other
    }
}

impl Ord for ResourceId {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_str().cmp(other.as_str())
    }
}

impl PartialOrd for ResourceId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for ResourceId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl Serialize for ResourceId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self)
    }
}

impl fmt::Display for ResourceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

impl fmt::Debug for ResourceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

/// Defines a constant and a variant of `Known` for each id.
macro_rules! known_resources {
    ($($(#[$doc:meta])* $name:ident = $text:literal;)*) => {
        $($(#[$doc])* pub const $name: &ResourceId = &ResourceId(Repr::Known(Known::$name));)*

        #[derive(Clone, Copy, PartialEq, Eq)]
        #[allow(non_camel_case_types, clippy::upper_case_acronyms, reason = "variants are named after their constants")]
        enum Known {
            $($name),*
        }

        impl Known {
            fn parse(text: &str) -> Option<Self> {
                match text {
                    $($text => Some(Self::$name),)*
                    _ => None,
                }
            }

            fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $text),*
                }
            }
        }
    };
}

known_resources! {
    CONFIG_MAPS = "configmaps";
    ENDPOINTS = "endpoints";
    EVENTS = "events";
    LIMIT_RANGES = "limitranges";
    NAMESPACES = "namespaces";
    NODES = "nodes";
    PERSISTENT_VOLUME_CLAIMS = "persistentvolumeclaims";
    PERSISTENT_VOLUMES = "persistentvolumes";
    PODS = "pods";
    POD_TEMPLATES = "podtemplates";
    REPLICATION_CONTROLLERS = "replicationcontrollers";
    RESOURCE_QUOTAS = "resourcequotas";
    SECRETS = "secrets";
    SERVICE_ACCOUNTS = "serviceaccounts";
    SERVICES = "services";
    MUTATING_ADMISSION_POLICIES = "mutatingadmissionpolicies.admissionregistration.k8s.io";
    MUTATING_ADMISSION_POLICY_BINDINGS = "mutatingadmissionpolicybindings.admissionregistration.k8s.io";
    MUTATING_WEBHOOK_CONFIGURATIONS = "mutatingwebhookconfigurations.admissionregistration.k8s.io";
    VALIDATING_ADMISSION_POLICIES = "validatingadmissionpolicies.admissionregistration.k8s.io";
    VALIDATING_ADMISSION_POLICY_BINDINGS = "validatingadmissionpolicybindings.admissionregistration.k8s.io";
    VALIDATING_WEBHOOK_CONFIGURATIONS = "validatingwebhookconfigurations.admissionregistration.k8s.io";
    CUSTOM_RESOURCE_DEFINITIONS = "customresourcedefinitions.apiextensions.k8s.io";
    API_SERVICES = "apiservices.apiregistration.k8s.io";
    CONTROLLER_REVISIONS = "controllerrevisions.apps";
    DAEMON_SETS = "daemonsets.apps";
    DEPLOYMENTS = "deployments.apps";
    REPLICA_SETS = "replicasets.apps";
    STATEFUL_SETS = "statefulsets.apps";
    HORIZONTAL_POD_AUTOSCALERS = "horizontalpodautoscalers.autoscaling";
    CRON_JOBS = "cronjobs.batch";
    JOBS = "jobs.batch";
    CERTIFICATE_SIGNING_REQUESTS = "certificatesigningrequests.certificates.k8s.io";
    CLUSTER_TRUST_BUNDLES = "clustertrustbundles.certificates.k8s.io";
    POD_CERTIFICATE_REQUESTS = "podcertificaterequests.certificates.k8s.io";
    LEASES = "leases.coordination.k8s.io";
    ENDPOINT_SLICES = "endpointslices.discovery.k8s.io";
    FLOW_SCHEMAS = "flowschemas.flowcontrol.apiserver.k8s.io";
    PRIORITY_LEVEL_CONFIGURATIONS = "prioritylevelconfigurations.flowcontrol.apiserver.k8s.io";
    GATEWAY_CLASSES = "gatewayclasses.gateway.networking.k8s.io";
    GATEWAYS = "gateways.gateway.networking.k8s.io";
    HTTP_ROUTES = "httproutes.gateway.networking.k8s.io";
    GRPC_ROUTES = "grpcroutes.gateway.networking.k8s.io";
    TLS_ROUTES = "tlsroutes.gateway.networking.k8s.io";
    TCP_ROUTES = "tcproutes.gateway.networking.k8s.io";
    UDP_ROUTES = "udproutes.gateway.networking.k8s.io";
    LISTENER_SETS = "listenersets.gateway.networking.k8s.io";
    BACKEND_TLS_POLICIES = "backendtlspolicies.gateway.networking.k8s.io";
    REFERENCE_GRANTS = "referencegrants.gateway.networking.k8s.io";
    INGRESS_CLASSES = "ingressclasses.networking.k8s.io";
    INGRESSES = "ingresses.networking.k8s.io";
    IP_ADDRESSES = "ipaddresses.networking.k8s.io";
    NETWORK_POLICIES = "networkpolicies.networking.k8s.io";
    SERVICE_CIDRS = "servicecidrs.networking.k8s.io";
    RUNTIME_CLASSES = "runtimeclasses.node.k8s.io";
    POD_DISRUPTION_BUDGETS = "poddisruptionbudgets.policy";
    CLUSTER_ROLE_BINDINGS = "clusterrolebindings.rbac.authorization.k8s.io";
    CLUSTER_ROLES = "clusterroles.rbac.authorization.k8s.io";
    ROLE_BINDINGS = "rolebindings.rbac.authorization.k8s.io";
    ROLES = "roles.rbac.authorization.k8s.io";
    DEVICE_CLASSES = "deviceclasses.resource.k8s.io";
    DEVICE_TAINT_RULES = "devicetaintrules.resource.k8s.io";
    RESOURCE_CLAIMS = "resourceclaims.resource.k8s.io";
    RESOURCE_CLAIM_TEMPLATES = "resourceclaimtemplates.resource.k8s.io";
    RESOURCE_SLICES = "resourceslices.resource.k8s.io";
    PRIORITY_CLASSES = "priorityclasses.scheduling.k8s.io";
    CSI_DRIVERS = "csidrivers.storage.k8s.io";
    CSI_NODES = "csinodes.storage.k8s.io";
    CSI_STORAGE_CAPACITIES = "csistoragecapacities.storage.k8s.io";
    STORAGE_CLASSES = "storageclasses.storage.k8s.io";
    STORAGE_VERSION_MIGRATIONS = "storageversionmigrations.storagemigration.k8s.io";
    VOLUME_ATTACHMENTS = "volumeattachments.storage.k8s.io";
    VOLUME_ATTRIBUTES_CLASSES = "volumeattributesclasses.storage.k8s.io";
    /// Claims of cluster IPs, one for each address that a Service holds. Like node ports, they are
    /// not served by the API.
    CLUSTER_IP_CLAIMS = "clusterips.internal";
    /// Claims of node ports, one for each port that a Service holds.
    NODE_PORT_CLAIMS = "nodeports.internal";
    /// The settings that apply to the whole cluster.
    CONFIGURATIONS = "configurations.internal";
    /// Written only to advance the revision.
    REVISION_BUMPS = "moments.internal";
    /// Revoked certificates.
    REVOCATIONS = "revocations.internal";
    /// Never stored: an agent's own Node in its assignments.
    OWN_NODE = "nodes.own";
    /// Never stored: the routing table in an agent's assignments.
    INGRESS_ROUTES = "routes.ingress";
    /// Never stored: the routing table's certificates in an agent's assignments.
    INGRESS_CERTIFICATES = "certificates.ingress";
    /// Never stored: the cluster-wide settings in an agent's assignments.
    NODE_SETTINGS = "settings.kontiki";
    /// Never stored: the cluster's credentials for image registries in an agent's assignments.
    REGISTRY_CREDENTIALS = "registrycredentials.kontiki";
}

/// All resources of the core group, in discovery order. A test compares them with the kinds.
pub const CORE_RESOURCES: &[&str] = &[
    "bindings",
    "componentstatuses",
    "configmaps",
    "endpoints",
    "events",
    "limitranges",
    "namespaces",
    "nodes",
    "persistentvolumeclaims",
    "persistentvolumes",
    "pods",
    "podtemplates",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "serviceaccounts",
    "services",
];

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher, RandomState};

    use super::*;

    #[test]
    fn parsed_id_matches_its_constant() {
        assert!(matches!(&ResourceId::new("pods"), PODS));
        assert_eq!(ResourceId::from_parts("apps", "deployments"), DEPLOYMENTS);
        assert_ne!(ResourceId::from_parts("example.com", "pods"), PODS);
    }

    #[test]
    fn ids_are_ordered_hashed_and_serialized_as_their_text() {
        let texts = ["deployments.apps", "foos.example.com", "pods"];
        let ids = texts.map(ResourceId::new);
        assert!(ids.is_sorted());
        assert_eq!(serde_json::json!(ids), serde_json::json!(texts));
        let hasher = RandomState::new();
        assert_eq!(hasher.hash_one(PODS), hasher.hash_one("pods"));
    }
}
