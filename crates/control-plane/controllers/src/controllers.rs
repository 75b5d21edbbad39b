//! The list of all controllers.

use kontiki_state::Object;

use crate::{Controller, View, WorkKey};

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
    &crate::network::route_problems::RouteProblems,
    &crate::network::gateway_api::Definitions,
    &crate::network::gateway_api::ClassStatus,
    &crate::network::gateway_api::GatewayStatus,
    &crate::network::gateway_api::RouteStatus,
    &crate::workloads::horizontal_pod_autoscaler::HorizontalPodAutoscalers,
    &crate::workloads::disruption::DisruptionController,
    &crate::workloads::disruption::StaleTargets,
    &crate::gc::pod_gc::PodGc,
    &crate::gc::garbage_collector::GarbageCollector,
    &crate::bootstrap::custom_resource_definitions::CrdNaming,
    &crate::bootstrap::custom_resource_definitions::CrdFinalizer,
];

/// The keys to reconcile because of an object, each with the index of its controller in `CONTROLLERS`.
pub fn map_object(view: &View<'_>, object: &Object) -> Vec<(usize, WorkKey)> {
    let mut keys = Vec::new();
    for (idx, controller) in CONTROLLERS.iter().enumerate() {
        for watch in controller.watches() {
            if watch
                .resource
                .is_none_or(|resource| object.key.resource == resource)
            {
                keys.extend((watch.map)(view, object).into_iter().map(|key| (idx, key)));
            }
        }
    }
    keys
}
