//! Simulates the admission that a dry run misses because the namespace, class or LimitRange that
//! decides it is only planned. It runs the server's own hooks and checks on the stored and the
//! planned objects. Webhooks and admission policies are not simulated.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Result, anyhow, bail};
use k8s_openapi::api::core::v1::{LimitRange, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::volumes::{claim_class_name, claim_volume_name, find_matching_volume};
use kontiki_base::json::from_value;
use kontiki_base::resources::{
    LIMIT_RANGES, NAMESPACES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, PRIORITY_CLASSES,
    RUNTIME_CLASSES, ResourceId, STORAGE_CLASSES,
};
use kontiki_client::objects::ObjectClient;
use kontiki_client::typed::{Decode as _, name_of, namespace_of};
use kontiki_policy::limit_ranger;
use kontiki_policy::pod_security::{self, PodView, Policy};
use kontiki_scheme::admission::{AdmissionContext, ObjectReader, Requester};
use serde_json::{Value, json};

use super::changes::Change;
use crate::placement;
use crate::workload::Spec;

/// The resources that admission reads.
const INPUTS: [&ResourceId; 4] = [STORAGE_CLASSES, PRIORITY_CLASSES, RUNTIME_CLASSES, LIMIT_RANGES];
/// The provisioner of a class whose volumes are created by hand.
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

/// The inputs of admission, as they will be after the apply.
#[derive(Default)]
pub(super) struct Admission {
    /// By resource, and then by namespace and name.
    objects: BTreeMap<ResourceId, BTreeMap<(String, String), Arc<Value>>>,
    /// The volumes that no planned claim has taken, by name.
    volumes: BTreeMap<String, PersistentVolume>,
    /// Whether some inputs could not be listed, so that a class that is absent here may exist.
    pub is_partial: bool,
}

impl Admission {
    pub async fn read(objects: &ObjectClient, changes: &[Change]) -> Self {
        let mut admission = Self::default();
        let has_claims = changes.iter().any(|it| {
            it.resource == PERSISTENT_VOLUME_CLAIMS
                || !Spec::of(&it.new).volume_claim_templates.is_empty()
        });
        let mut resources = INPUTS.to_vec();
        if has_claims {
            resources.push(PERSISTENT_VOLUMES);
        }
        for resource in resources {
            let listed = placement::list(objects, resource, |it| admission.add(resource, it)).await;
            admission.is_partial |= listed.is_err();
        }
        for change in changes.iter().filter(|it| it.is_write()) {
            let resource = &change.resource;
            if INPUTS.contains(&resource) || [NAMESPACES, PERSISTENT_VOLUMES].contains(&resource) {
                admission.add(resource, &settled(change));
            }
        }
        admission
    }

    fn add(&mut self, resource: &ResourceId, object: &Value) {
        let namespace = Meta::new(object).namespace();
        let name = Meta::new(object).name();
        if resource != PERSISTENT_VOLUMES {
            let of_resource = self.objects.entry(resource.clone()).or_default();
            of_resource.insert((namespace.to_owned(), name.to_owned()), Arc::new(object.clone()));
        } else if let Ok(volume) = from_value(object) {
            self.volumes.insert(name.to_owned(), volume);
        }
    }

    /// The object of a change as it will be once admission and the controllers have seen it.
    pub fn admit(&self, change: &Change) -> Result<Value> {
        let mut object = settled(change);
        if change.old.is_none() && change.resource == PODS {
            self.admit_pod(&mut object, change.is_checked)?;
        } else if change.old.is_none() && change.resource == PERSISTENT_VOLUME_CLAIMS {
            self.admit_claim(&mut object)?;
        }
        Ok(object)
    }

    /// `is_checked` says that a dry run has already applied the pod's classes.
    pub fn admit_pod(&self, pod: &mut Value, is_checked: bool) -> Result<()> {
        if !is_checked {
            self.run_hook("Pod", pod)?;
        }
        let ranges = self.limit_ranges(pod);
        for range in &ranges {
            limit_ranger::set_defaults(pod, range);
        }
        for range in &ranges {
            limit_ranger::check_pod(pod, range).map_err(|reason| anyhow!(reason))?;
        }
        self.check_pod_security(pod)
    }

    pub fn admit_claim(&self, claim: &mut Value) -> Result<()> {
        self.run_hook("PersistentVolumeClaim", claim)?;
        for range in self.limit_ranges(claim) {
            limit_ranger::check_claim(claim, &range).map_err(|reason| anyhow!(reason))?;
        }
        Ok(())
    }

    fn run_hook(&self, kind: &str, object: &mut Value) -> Result<()> {
        let context = AdmissionContext {
            requester: Requester::default(),
            now: "",
            subresource: None,
            objects: self,
        };
        match kontiki_kinds::by_gvk("v1", kind).map(|kind| kind.admit(object, None, &context)) {
            Some(Err(denied)) if !self.is_partial => Err(denied.into()),
            _ => Ok(()),
        }
    }

    fn limit_ranges(&self, object: &Value) -> Vec<LimitRange> {
        let namespace = Meta::new(object).namespace();
        let ranges = self.objects.get(LIMIT_RANGES).into_iter().flatten();
        ranges
            .filter(|(key, _)| key.0 == namespace)
            .filter_map(|(_, range)| from_value(range).ok())
            .collect()
    }

    /// Checks a pod against the standard of a namespace that the plan creates or changes.
    fn check_pod_security(&self, pod: &Value) -> Result<()> {
        let Some(namespace) = self.get(NAMESPACES, "", Meta::new(pod).namespace()) else {
            return Ok(());
        };
        let standard = Policy::from_labels(&namespace).0.enforce;
        let pod = from_value::<Pod>(pod)?;
        let annotations = pod.metadata.annotations.unwrap_or_default();
        let spec = pod.spec.unwrap_or_default();
        let view = PodView { annotations: &annotations, spec: &spec };
        match pod_security::evaluate(standard, &view) {
            Some(found) => bail!("violates PodSecurity \"{standard}\": {}", found.details()),
            None => Ok(()),
        }
    }

    fn class_of(&self, claim: &PersistentVolumeClaim) -> Option<StorageClass> {
        let class = self.get(STORAGE_CLASSES, "", claim_class_name(claim))?;
        StorageClass::decode(&class).ok()
    }

    /// Whether a new claim can get a volume on some node.
    pub fn can_provide(&self, claim: &Value) -> bool {
        let Ok(claim) = from_value::<PersistentVolumeClaim>(claim) else {
            return true;
        };
        let class = self.class_of(&claim);
        self.is_partial
            || class.is_some_and(|it| has_provisioner(&it))
            || find_matching_volume(self.volumes.values(), &claim, None, false).is_some()
    }

    /// Binds a new claim if the controllers would do so without waiting for a pod. Returns the
    /// volume that a provisioner would create for it.
    pub fn bind(&mut self, claim: &mut Value) -> Option<Value> {
        let typed = from_value::<PersistentVolumeClaim>(claim).ok()?;
        let class = self.class_of(&typed);
        let waits = class
            .as_ref()
            .is_some_and(|it| it.volume_binding_mode.or_empty() == "WaitForFirstConsumer");
        let existing = match claim_volume_name(&typed) {
            "" => find_matching_volume(self.volumes.values(), &typed, None, waits)
                .map(|it| name_of(it).to_owned()),
            named => Some(named.to_owned()),
        };
        let (name, provisioned) = match existing {
            Some(name) => (name, None),
            None if !waits && class.as_ref().is_some_and(has_provisioner) => {
                let name = format!("planned {}/{}", namespace_of(&typed), name_of(&typed));
                let volume = json!({"metadata": {"name": name}, "spec": {}});
                (name, Some(volume))
            }
            None => return None,
        };
        self.volumes.remove(&name);
        claim["spec"]["volumeName"] = name.into();
        claim["metadata"]["annotations"]["pv.kubernetes.io/bind-completed"] = "yes".into();
        claim["status"] = json!({"phase": "Bound"});
        provisioned
    }
}

impl ObjectReader for Admission {
    fn get(&self, resource: &ResourceId, namespace: &str, name: &str) -> Option<Arc<Value>> {
        self.objects.get(resource)?.get(&(namespace.to_owned(), name.to_owned())).cloned()
    }

    fn list(&self, resource: &ResourceId) -> Vec<Arc<Value>> {
        self.objects.get(resource).into_iter().flat_map(BTreeMap::values).cloned().collect()
    }
}

fn has_provisioner(class: &StorageClass) -> bool {
    class.provisioner != NO_PROVISIONER
}

/// The object of a change. A new volume is available, as it is a moment after its creation.
fn settled(change: &Change) -> Value {
    let mut object = change.new.clone();
    if change.old.is_none() && change.resource == PERSISTENT_VOLUMES {
        object["status"] = json!({"phase": "Available"});
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(class: Option<&str>) -> Value {
        json!({"metadata": {"name": "data", "namespace": "shop"}, "spec": {
            "storageClassName": class, "resources": {"requests": {"storage": "1Gi"}}}})
    }

    #[test]
    fn claims_get_the_default_class_and_are_bound_unless_they_wait_for_a_pod() {
        let mut admission = Admission::default();
        let default = json!({"storageclass.kubernetes.io/is-default-class": "true"});
        for class in [
            json!({"metadata": {"name": "late", "annotations": default}, "provisioner": "a",
                "volumeBindingMode": "WaitForFirstConsumer"}),
            json!({"metadata": {"name": "early"}, "provisioner": "a"}),
        ] {
            admission.add(STORAGE_CLASSES, &class);
        }
        for (class, expected, can_provide, is_bound) in [
            (None, "late", true, false),
            (Some("early"), "early", true, true),
            (Some("absent"), "absent", false, false),
        ] {
            let mut claim = claim(class);
            admission.admit_claim(&mut claim).unwrap();
            assert_eq!(claim["spec"]["storageClassName"], expected);
            assert_eq!(admission.can_provide(&claim), can_provide, "{expected}");
            assert_eq!(admission.bind(&mut claim).is_some(), is_bound, "{expected}");
        }
    }
}
