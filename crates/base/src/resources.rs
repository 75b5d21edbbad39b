//! Names of the built-in resources as the store keys them: the plural, followed by the API group unless it is the core group.

pub const CONFIG_MAPS: &str = "configmaps";
pub const ENDPOINTS: &str = "endpoints";
pub const EVENTS: &str = "events";
pub const LIMIT_RANGES: &str = "limitranges";
pub const NAMESPACES: &str = "namespaces";
pub const NODES: &str = "nodes";
pub const PERSISTENT_VOLUME_CLAIMS: &str = "persistentvolumeclaims";
pub const PERSISTENT_VOLUMES: &str = "persistentvolumes";
pub const PODS: &str = "pods";
pub const POD_TEMPLATES: &str = "podtemplates";
pub const REPLICATION_CONTROLLERS: &str = "replicationcontrollers";
pub const RESOURCE_QUOTAS: &str = "resourcequotas";
pub const SECRETS: &str = "secrets";
pub const SERVICE_ACCOUNTS: &str = "serviceaccounts";
pub const SERVICES: &str = "services";
pub const MUTATING_WEBHOOK_CONFIGURATIONS: &str =
    "mutatingwebhookconfigurations.admissionregistration.k8s.io";
pub const VALIDATING_ADMISSION_POLICIES: &str =
    "validatingadmissionpolicies.admissionregistration.k8s.io";
pub const VALIDATING_ADMISSION_POLICY_BINDINGS: &str =
    "validatingadmissionpolicybindings.admissionregistration.k8s.io";
pub const VALIDATING_WEBHOOK_CONFIGURATIONS: &str =
    "validatingwebhookconfigurations.admissionregistration.k8s.io";
pub const CUSTOM_RESOURCE_DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";
pub const API_SERVICES: &str = "apiservices.apiregistration.k8s.io";
pub const CONTROLLER_REVISIONS: &str = "controllerrevisions.apps";
pub const DAEMON_SETS: &str = "daemonsets.apps";
pub const DEPLOYMENTS: &str = "deployments.apps";
pub const REPLICA_SETS: &str = "replicasets.apps";
pub const STATEFUL_SETS: &str = "statefulsets.apps";
pub const HORIZONTAL_POD_AUTOSCALERS: &str = "horizontalpodautoscalers.autoscaling";
pub const CRON_JOBS: &str = "cronjobs.batch";
pub const JOBS: &str = "jobs.batch";
pub const CERTIFICATE_SIGNING_REQUESTS: &str = "certificatesigningrequests.certificates.k8s.io";
pub const LEASES: &str = "leases.coordination.k8s.io";
pub const ENDPOINT_SLICES: &str = "endpointslices.discovery.k8s.io";
pub const FLOW_SCHEMAS: &str = "flowschemas.flowcontrol.apiserver.k8s.io";
pub const PRIORITY_LEVEL_CONFIGURATIONS: &str =
    "prioritylevelconfigurations.flowcontrol.apiserver.k8s.io";
pub const GATEWAY_CLASSES: &str = "gatewayclasses.gateway.networking.k8s.io";
pub const GATEWAYS: &str = "gateways.gateway.networking.k8s.io";
pub const HTTP_ROUTES: &str = "httproutes.gateway.networking.k8s.io";
pub const REFERENCE_GRANTS: &str = "referencegrants.gateway.networking.k8s.io";
pub const INGRESS_CLASSES: &str = "ingressclasses.networking.k8s.io";
pub const INGRESSES: &str = "ingresses.networking.k8s.io";
pub const IP_ADDRESSES: &str = "ipaddresses.networking.k8s.io";
pub const NETWORK_POLICIES: &str = "networkpolicies.networking.k8s.io";
pub const SERVICE_CIDRS: &str = "servicecidrs.networking.k8s.io";
pub const RUNTIME_CLASSES: &str = "runtimeclasses.node.k8s.io";
pub const POD_DISRUPTION_BUDGETS: &str = "poddisruptionbudgets.policy";
pub const CLUSTER_ROLE_BINDINGS: &str = "clusterrolebindings.rbac.authorization.k8s.io";
pub const CLUSTER_ROLES: &str = "clusterroles.rbac.authorization.k8s.io";
pub const ROLE_BINDINGS: &str = "rolebindings.rbac.authorization.k8s.io";
pub const ROLES: &str = "roles.rbac.authorization.k8s.io";
pub const DEVICE_CLASSES: &str = "deviceclasses.resource.k8s.io";
pub const RESOURCE_CLAIMS: &str = "resourceclaims.resource.k8s.io";
pub const RESOURCE_CLAIM_TEMPLATES: &str = "resourceclaimtemplates.resource.k8s.io";
pub const RESOURCE_SLICES: &str = "resourceslices.resource.k8s.io";
pub const PRIORITY_CLASSES: &str = "priorityclasses.scheduling.k8s.io";
pub const CSI_DRIVERS: &str = "csidrivers.storage.k8s.io";
pub const CSI_NODES: &str = "csinodes.storage.k8s.io";
pub const CSI_STORAGE_CAPACITIES: &str = "csistoragecapacities.storage.k8s.io";
pub const STORAGE_CLASSES: &str = "storageclasses.storage.k8s.io";
pub const VOLUME_ATTACHMENTS: &str = "volumeattachments.storage.k8s.io";
pub const VOLUME_ATTRIBUTES_CLASSES: &str = "volumeattributesclasses.storage.k8s.io";

/// Claims of cluster IPs, one for each address that a Service holds. Like node ports, they are not served by the API.
pub const CLUSTER_IP_CLAIMS: &str = "clusterips.internal";
/// Claims of node ports, one for each port that a Service holds.
pub const NODE_PORT_CLAIMS: &str = "nodeports.internal";
