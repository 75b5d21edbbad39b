//! The list of built-in kinds, and lookups in it.
//!
//! To add a kind, add a file to the directory of its API group and a line to [`KINDS`]. Routes,
//! discovery, key prefixes, tables and OpenAPI are derived from the list.

use kontiki_base::resources::ResourceId;
use kontiki_scheme::kind::Kind;

use crate::admissionregistration::{
    mutating_admission_policy, mutating_admission_policy_binding, mutating_webhook_configuration,
    validating_admission_policy, validating_admission_policy_binding,
    validating_webhook_configuration,
};
use crate::apps::{controller_revision, daemon_set, deployment, replica_set, stateful_set};
use crate::auth::{
    certificate_signing_request, cluster_trust_bundle, local_subject_access_review,
    pod_certificate_request, self_subject_access_review, self_subject_review,
    self_subject_rules_review, subject_access_review, token_review,
};
use crate::autoscaling::horizontal_pod_autoscaler;
use crate::batch::{cron_job, job};
use crate::cluster::{lease, pod_disruption_budget, priority_class, runtime_class};
use crate::core::{
    binding, component_status, config_map, endpoints, event, limit_range, namespace, node,
    persistent_volume, persistent_volume_claim, pod, pod_template, replication_controller,
    resource_quota, secret, service, service_account,
};
use crate::extensions::{api_service, custom_resource_definition};
use crate::flow_control::{flow_schema, priority_level_configuration};
use crate::metrics::{self, node_metrics, pod_metrics};
use crate::networking::{
    endpoint_slice, ingress, ingress_class, ip_address, network_policy, service_cidr,
};
use crate::rbac::{cluster_role, cluster_role_binding, role, role_binding};
use crate::resource::{
    device_class, device_taint_rule, resource_claim, resource_claim_template, resource_slice,
};
use crate::storage::{
    csi_driver, csi_node, csi_storage_capacity, storage_class, storage_version_migration,
    volume_attachment, volume_attributes_class,
};

/// All kinds in all served versions, in discovery order: groups as upstream lists them, each with
/// its preferred version first.
pub static KINDS: &[&Kind] = &[
    &binding::KIND,
    &component_status::KIND,
    &config_map::KIND,
    &endpoints::KIND,
    &event::KIND,
    &limit_range::KIND,
    &namespace::KIND,
    &node::KIND,
    &persistent_volume_claim::KIND,
    &persistent_volume::KIND,
    &pod::KIND,
    &pod_template::KIND,
    &replication_controller::KIND,
    &resource_quota::KIND,
    &secret::KIND,
    &service_account::KIND,
    &service::KIND,
    &api_service::KIND,
    &controller_revision::KIND,
    &daemon_set::KIND,
    &deployment::KIND,
    &replica_set::KIND,
    &stateful_set::KIND,
    &event::events_v1::KIND,
    &self_subject_review::KIND,
    &token_review::KIND,
    &local_subject_access_review::KIND,
    &self_subject_access_review::KIND,
    &self_subject_rules_review::KIND,
    &subject_access_review::KIND,
    &horizontal_pod_autoscaler::KIND,
    &horizontal_pod_autoscaler::v1::KIND,
    &cron_job::KIND,
    &job::KIND,
    &certificate_signing_request::KIND,
    &cluster_trust_bundle::KIND,
    &pod_certificate_request::KIND,
    &ingress::KIND,
    &ingress_class::KIND,
    &ip_address::KIND,
    &network_policy::KIND,
    &service_cidr::KIND,
    &pod_disruption_budget::KIND,
    &cluster_role_binding::KIND,
    &cluster_role::KIND,
    &role_binding::KIND,
    &role::KIND,
    &csi_driver::KIND,
    &csi_node::KIND,
    &csi_storage_capacity::KIND,
    &storage_class::KIND,
    &volume_attachment::KIND,
    &volume_attributes_class::KIND,
    &mutating_admission_policy::KIND,
    &mutating_admission_policy_binding::KIND,
    &mutating_webhook_configuration::KIND,
    &validating_admission_policy::KIND,
    &validating_admission_policy_binding::KIND,
    &validating_webhook_configuration::KIND,
    &custom_resource_definition::KIND,
    &priority_class::KIND,
    &lease::KIND,
    &runtime_class::KIND,
    &endpoint_slice::KIND,
    &device_class::KIND,
    &device_taint_rule::KIND,
    &resource_claim::KIND,
    &resource_claim_template::KIND,
    &resource_slice::KIND,
    &flow_schema::KIND,
    &priority_level_configuration::KIND,
    &storage_version_migration::KIND,
    &node_metrics::KIND,
    &pod_metrics::KIND,
    &metrics::v1beta1::NODE_METRICS,
    &metrics::v1beta1::POD_METRICS,
];

/// The storage version of each stored kind.
pub fn stored() -> impl Iterator<Item = &'static Kind> {
    KINDS.iter().copied().filter(|kind| kind.is_stored())
}

/// The stored kind of a resource.
pub fn by_resource(id: &ResourceId) -> Option<&'static Kind> {
    let (plural, group) = id.split_once('.').unwrap_or((id, ""));
    stored().find(|kind| kind.plural() == plural && kind.group() == group)
}

/// The kind for the group, version and resource of a request path.
pub fn by_path(group: &str, version: &str, plural: &str) -> Option<&'static Kind> {
    KINDS
        .iter()
        .copied()
        .find(|kind| kind.plural() == plural && kind.group() == group && kind.version() == version)
}

/// The kind for an object's `apiVersion` and `kind`.
pub fn by_gvk(api_version: &str, kind: &str) -> Option<&'static Kind> {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    KINDS.iter().copied().find(|candidate| {
        candidate.kind() == kind && candidate.group() == group && candidate.version() == version
    })
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::CORE_RESOURCES;
    use serde_json::json;

    use super::*;

    #[test]
    fn lookups_agree() {
        for kind in KINDS {
            assert_eq!(by_resource(kind.resource()), Some(kind.stored()));
            assert_eq!(by_path(kind.group(), kind.version(), kind.plural()), Some(*kind));
            assert_eq!(by_gvk(kind.api_version(), kind.kind()), Some(*kind));
            assert_eq!(kind.stored().in_version(kind.api_version()).as_ref(), Some(*kind));
        }
        assert_eq!(&**by_gvk("apps/v1", "Deployment").unwrap().resource(), "deployments.apps");
        assert!(by_path("", "v1", "deployments").is_none());
    }

    #[test]
    fn resource_constants_name_built_in_kinds() {
        // Gateway API kinds are CustomResourceDefinitions, and `.internal` resources are not
        // served.
        let is_built_in = |name: &&str| !name.ends_with(".gateway.networking.k8s.io");
        let source = include_str!("../../../base/base/src/resources.rs");
        let (_, table) = source.split_once("CONFIG_MAPS").unwrap();
        let (table, _) = table.split_once("CLUSTER_IP_CLAIMS").unwrap();
        let names: Vec<&str> = table.split('"').skip(1).step_by(2).collect();
        assert!(names.contains(&"pods"));
        for name in names.into_iter().filter(is_built_in) {
            let kind = by_resource(&ResourceId::new(name));
            assert_eq!(kind.map(|kind| kind.resource().as_str()), Some(name));
        }
    }

    #[test]
    fn core_resources_are_those_of_the_core_kinds() {
        let core = stored().filter(|kind| kind.group().is_empty());
        assert_eq!(core.map(|kind| kind.plural()).collect::<Vec<_>>(), CORE_RESOURCES);
    }

    #[test]
    fn new_object_gets_upstreams_zero_status() {
        for (resource, status) in [
            ("deployments.apps", json!({})),
            ("replicasets.apps", json!({"replicas": 0})),
            ("volumeattachments.storage.k8s.io", json!({"attached": false})),
        ] {
            let mut object = json!({"metadata": {"name": "x"}, "status": {"replicas": 9}});
            by_resource(&ResourceId::new(resource)).unwrap().prepare_create(&mut object);
            assert_eq!(object["status"], status, "{resource}");
        }
    }

    #[test]
    fn non_canonical_stored_quantities_do_not_block_updates() {
        let resources = json!({"limits": {"cpu": "1u"}});
        let container = json!({"name": "a", "image": "b", "resources": resources});
        let spec = json!({"restartPolicy": "Never", "containers": [container]});
        let job = json!({"metadata": {"uid": "u"}, "spec": {"template": {"spec": spec}}});
        for (resource, object, spec_pointer) in
            [("pods", json!({"spec": spec}), "/spec"), ("jobs.batch", job, "/spec/template/spec")]
        {
            let kind = by_resource(&ResourceId::new(resource)).unwrap();
            let old = crate::testing::created(kind, &object);
            let mut new = old.clone();
            kontiki_apimachinery::schema::check(&kind.schema(), &mut new).unwrap();
            let cpu = format!("{spec_pointer}/containers/0/resources/limits/cpu");
            assert_eq!(new.pointer(&cpu), Some(&json!("1m")));
            assert_eq!(kind.validate(&new, Some(&old)), [], "{resource}");
            *new.pointer_mut(&cpu).unwrap() = json!("2m");
            assert_ne!(kind.validate(&new, Some(&old)), [], "{resource}");
        }
    }

    #[test]
    fn names_columns_and_selectable_fields_are_consistent() {
        for kind in KINDS {
            assert_eq!(kind.singular(), kind.kind().to_lowercase(), "{kind:?}");
            let empty = json!({"metadata": {"name": "x"}});
            assert_eq!(kind.row(&empty, 0).len(), kind.column_count(), "{kind:?}");
            let fields: Vec<&str> = kind.fields(&empty).iter().map(|(name, _)| *name).collect();
            let selectable: Vec<&str> =
                kind.selectable().into_iter().map(|field| kind.stored_field(field)).collect();
            if kind.is_stored() {
                assert_eq!(fields, selectable, "{kind:?}");
            } else {
                assert!(selectable.iter().all(|field| fields.contains(field)), "{kind:?}");
            }
        }
    }
}
