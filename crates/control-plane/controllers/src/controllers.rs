//! The list of all controllers.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use kontiki_base::resources::{CONFIG_MAPS, PODS, ResourceId};
use kontiki_state::Object;

use crate::framework::pods::may_have_address;
use crate::{Controller, View, Watch, WorkKey, maps_to_same_keys};

/// The controllers that the manager runs.
pub static CONTROLLERS: &[&dyn Controller] = &[
    &crate::bootstrap::system_namespaces::SystemNamespaces,
    &crate::gc::namespace::NamespaceController,
    &crate::bootstrap::built_in_classes::BuiltInClasses,
    &crate::bootstrap::flow_control::FlowControl,
    &crate::auth::rbac_defaults::RbacDefaults,
    &crate::auth::cluster_role_aggregation::ClusterRoleAggregation,
    &crate::auth::service_account::ServiceAccountController,
    &crate::auth::service_account_tokens::ServiceAccountTokens,
    &crate::auth::token_cleaner::TokenCleaner,
    &crate::auth::ca_publisher::CaPublisher,
    &crate::auth::trust_bundle_publisher::TrustBundlePublisher,
    &crate::auth::pod_certificate_cleaner::PodCertificateCleaner,
    &crate::auth::admission_policy_status::AdmissionPolicyStatus,
    &crate::bootstrap::api_services::ApiServices,
    &crate::auth::certificates::Certificates,
    &crate::bootstrap::kubernetes_service::KubernetesService,
    &crate::bootstrap::cluster_dns::ClusterDns,
    &crate::network::service_cidrs::ServiceCidrs,
    &crate::network::load_balancer::LoadBalancer,
    &crate::node::ipam::NodeIpam,
    &crate::node::lifecycle::NodeLifecycle,
    &crate::node::taint_eviction::TaintEviction,
    &crate::workloads::deployment::DeploymentController,
    &crate::workloads::replica_set::ReplicaSetController,
    &crate::workloads::replication_controller::ReplicationControllers,
    &crate::workloads::daemon_set::DaemonSetController,
    &crate::workloads::stateful_set::StatefulSetController,
    &crate::workloads::job::JobController,
    &crate::workloads::job::JobOrphans,
    &crate::workloads::job_ttl::JobTtl,
    &crate::workloads::cron_job::CronJobController,
    &crate::storage::ephemeral_volumes::EphemeralVolumes,
    &crate::storage::persistent_volumes::ClaimBinder,
    &crate::storage::persistent_volumes::VolumePhases,
    &crate::storage::persistent_volumes::VolumeCopies,
    &crate::storage::persistent_volumes::VolumeCopyReports,
    &crate::storage::csi::AttachDetach,
    &crate::storage::csi::Attacher,
    &crate::storage::protection::ClaimProtection,
    &crate::storage::protection::VolumeProtection,
    &crate::storage::protection::AttributesClassProtection,
    &crate::node::resource_claims::PodClaims,
    &crate::node::resource_claims::ClaimConsumers,
    &crate::node::device_taints::DeviceTaintEviction,
    &crate::node::device_taints::DeviceTaintRuleStatus,
    &crate::storage::version_migration::VersionMigration,
    &crate::auth::resource_quota::ResourceQuotaController,
    &crate::network::endpoint_slice::EndpointSliceController,
    &crate::network::endpoint_slice_mirroring::EndpointSliceMirroring,
    &crate::network::endpoints::EndpointsController,
    &crate::network::ingress::IngressAddresses,
    &crate::network::certificate_problems::CertificateProblems,
    &crate::network::route_problems::RouteProblems,
    &crate::network::gateway_api::Definitions,
    &crate::network::gateway_api::ClassStatus,
    &crate::network::gateway_api::GatewayStatus,
    &crate::network::gateway_api::RouteStatus,
    &crate::network::gateway_api::PolicyStatus,
    &crate::workloads::horizontal_pod_autoscaler::HorizontalPodAutoscalers,
    &crate::workloads::disruption::DisruptionController,
    &crate::workloads::disruption::StaleTargets,
    &crate::gc::pod_gc::PodGc,
    &crate::gc::garbage_collector::GarbageCollector,
    &crate::bootstrap::custom_resource_definitions::CrdNaming,
    &crate::bootstrap::custom_resource_definitions::CrdFinalizer,
];

/// The two groups of controllers, each of which runs on its own thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The controllers whose writes decide where nodes send traffic.
    Routing,
    General,
}

impl Role {
    pub const ALL: [Self; 2] = [Self::Routing, Self::General];

    /// The role of the controller with this index in `CONTROLLERS`.
    pub fn of(controller: usize) -> Self {
        if CONTROLLERS[controller].routes_traffic() { Self::Routing } else { Self::General }
    }

    /// Whether one of the controllers watches a resource.
    pub fn watches(self, resource: &ResourceId) -> bool {
        watches_of(self, resource).next().is_some()
    }

    /// Whether an object is known to map to no key of this role. This only reads the header, so
    /// that frequent writes need not even wake the routing thread.
    pub fn ignores(self, object: &Object) -> bool {
        match (self, &object.key.resource) {
            (Self::Routing, PODS) => !may_have_address(object),
            (Self::Routing, CONFIG_MAPS) => *object.key.namespace != *kontiki_settings::NAMESPACE,
            _ => false,
        }
    }
}

/// A watch, and the index of its controller in `CONTROLLERS`.
type IndexedWatch = (usize, &'static Watch);

/// The watches that apply to each resource. The watches under `None` apply to all resources without
/// an entry of their own.
static WATCHES: LazyLock<BTreeMap<Option<&'static str>, Vec<IndexedWatch>>> = LazyLock::new(|| {
    let all: Vec<IndexedWatch> = CONTROLLERS
        .iter()
        .enumerate()
        .flat_map(|(idx, controller)| controller.watches().iter().map(move |watch| (idx, watch)))
        .collect();
    let mut by_resource = BTreeMap::new();
    for resource in all.iter().map(|(_, watch)| watch.resource) {
        let applies = |(_, it): &IndexedWatch| it.resource.is_none() || it.resource == resource;
        let watches = all.iter().copied().filter(applies).collect();
        by_resource.insert(resource.map(ResourceId::as_str), watches);
    }
    by_resource
});

fn watches_of(role: Role, resource: &ResourceId) -> impl Iterator<Item = &IndexedWatch> {
    let by_resource: &BTreeMap<Option<&str>, Vec<IndexedWatch>> = &WATCHES;
    let named = by_resource.get(&Some(resource.as_str()));
    let watches = named.or_else(|| by_resource.get(&None)).into_iter().flatten();
    watches.filter(move |(idx, _)| Role::of(*idx) == role)
}

/// The keys of a role to reconcile because an object exists or was deleted, each with the index of
/// its controller in `CONTROLLERS`.
pub fn map_object(role: Role, view: &View<'_>, object: &Object) -> Vec<(usize, WorkKey)> {
    let mut keys = Vec::new();
    for (idx, watch) in watches_of(role, &object.key.resource) {
        keys.extend((watch.map)(view, object).into_iter().map(|key| (*idx, key)));
    }
    keys
}

/// Like `map_object`, for an update. If necessary, this includes the keys that only the previous
/// state affects.
pub fn map_update(
    role: Role,
    view: &View<'_>,
    previous: &Object,
    object: &Object,
) -> Vec<(usize, WorkKey)> {
    let is_replaced = previous.header.uid != object.header.uid;
    let also = (!maps_to_same_keys(previous, object)).then_some(previous);
    let mut keys = Vec::new();
    for (idx, watch) in watches_of(role, &object.key.resource) {
        if is_replaced || (watch.is_relevant)(previous, object) {
            for state in [object].into_iter().chain(also) {
                keys.extend((watch.map)(view, state).into_iter().map(|key| (*idx, key)));
            }
        }
    }
    keys
}
