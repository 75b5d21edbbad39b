//! Typed views of the kinds that an import treats specially.
//!
//! A view is only used for reading. The objects that an import creates are always built from the
//! original's JSON, which also has the fields that this version does not know.

use anyhow::{Context as _, Result};
use k8s_openapi::api::admissionregistration::v1::ValidatingWebhook;
use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimTemplate, PodSpec, ServiceSpec,
};
use k8s_openapi::api::rbac::v1::{AggregationRule, PolicyRule, RoleRef, Subject};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIServiceSpec;
use kontiki_client::definition::Definition;
use kontiki_client::typed::Decode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::object::{
    ADMISSION, CLAIM, CRD, CRON_JOB, GroupKind, JOB, POD, RBAC, REGISTRATION, SERVICE,
    STORAGE_CLASS, VOLUME,
};

/// The decoded form of an object. The large variants are boxed, because an import holds a view for
/// each of its objects.
pub enum View {
    /// A pod, or a workload that creates pods.
    Workload {
        pod: Box<PodSpec>,
        /// The `volumeClaimTemplates` of a StatefulSet.
        claim_templates: Vec<PersistentVolumeClaimTemplate>,
    },
    Service(Box<ServiceSpec>),
    Claim(Box<PersistentVolumeClaim>),
    Volume(Box<PersistentVolume>),
    StorageClass(Box<StorageClass>),
    Definition(Box<Definition>),
    ApiService(Box<APIServiceSpec>),
    Role(Role),
    RoleBinding(Box<RoleBinding>),
    /// The webhooks of a configuration. Mutating webhooks are decoded into this type too, because
    /// they have all of its fields.
    Webhooks(Vec<ValidatingWebhook>),
    /// The binding of a validating or mutating admission policy.
    PolicyBinding(PolicyBinding),
    Other,
}

/// A Role or a ClusterRole.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Role {
    pub rules: Option<Vec<PolicyRule>>,
    pub aggregation_rule: Option<AggregationRule>,
}

/// A RoleBinding or a ClusterRoleBinding.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RoleBinding {
    pub role_ref: RoleRef,
    pub subjects: Option<Vec<Subject>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PolicyBinding {
    pub policy_name: String,
}

impl View {
    pub fn decode(kind: GroupKind<'_>, json: &Value) -> Result<Self> {
        let spec = &json["spec"];
        if let Some(pod) = pod_spec(kind, json) {
            return Ok(Self::Workload {
                pod: Box::new(decode_part(pod)?),
                claim_templates: decode_other(kind, &spec["volumeClaimTemplates"])?,
            });
        }
        Ok(match kind {
            SERVICE => Self::Service(Box::new(decode_part(spec)?)),
            CLAIM => Self::Claim(Box::new(Decode::decode(json)?)),
            VOLUME => Self::Volume(Box::new(Decode::decode(json)?)),
            STORAGE_CLASS => Self::StorageClass(Box::new(Decode::decode(json)?)),
            CRD => Self::Definition(Box::new(Definition::of(json)?)),
            (REGISTRATION, "APIService") => Self::ApiService(decode_other(kind, spec)?),
            (RBAC, "Role" | "ClusterRole") => Self::Role(decode_other(kind, json)?),
            (RBAC, "RoleBinding" | "ClusterRoleBinding") => {
                Self::RoleBinding(decode_other(kind, json)?)
            }
            (ADMISSION, name) if name.ends_with("Binding") => {
                Self::PolicyBinding(decode_other(kind, spec)?)
            }
            (ADMISSION, _) => Self::Webhooks(decode_other(kind, &json["webhooks"])?),
            _ => Self::Other,
        })
    }
}

/// The JSON of the spec of a pod, or of a workload's pods.
pub fn pod_spec<'a>(kind: GroupKind<'_>, json: &'a Value) -> Option<&'a Value> {
    let spec = &json["spec"];
    match kind {
        POD => Some(spec),
        CRON_JOB => Some(&spec["jobTemplate"]["spec"]["template"]["spec"]),
        JOB
        | ("", "ReplicationController")
        | ("apps", "Deployment" | "StatefulSet" | "DaemonSet" | "ReplicaSet") => {
            Some(&spec["template"]["spec"])
        }
        _ => None,
    }
}

/// Decodes a spec or a status. Returns the default value if the part is absent.
pub fn decode_part<T: Decode + Default>(part: &Value) -> Result<T> {
    if part.is_null() { Ok(T::default()) } else { T::decode(part) }
}

/// Like [`decode_part`], for the types that only an import reads.
fn decode_other<T: DeserializeOwned + Default>(
    (_, kind): GroupKind<'_>,
    part: &Value,
) -> Result<T> {
    if part.is_null() {
        return Ok(T::default());
    }
    kontiki_base::json::from_value(part)
        .with_context(|| format!("the server returned an invalid {kind}"))
}
