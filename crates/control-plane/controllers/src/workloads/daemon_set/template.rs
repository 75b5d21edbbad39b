//! Creates the pod of a DaemonSet for a node: from the template, with the standard tolerations and
//! the affinity to that node.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{
    NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec, PodTemplateSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::meta::annotation;
use kontiki_apimachinery::scheduling::add_daemon_set_tolerations;

use super::Reconciler;
use crate::framework::pods::{controller_ref, from_template, name_prefix};

/// The DaemonSet's annotation with the generation of its template.
const GENERATION: &str = "deprecated.daemonset.template.generation";
/// The pods' label with the template generation.
pub const GENERATION_LABEL: &str = "pod-template-generation";
/// Label of a pod and of a revision with the hash of the template.
pub const HASH_LABEL: &str = "controller-revision-hash";
/// A pod's annotation with the number of consecutive failed pods on its node before it.
const FAILURES: &str = "daemonset.kontiki.io/failures-before";
/// The field by which a pod's node affinity selects its node.
pub const NODE_FIELD: &str = "metadata.name";

pub fn generation(set: &DaemonSet) -> Option<String> {
    let text = annotation(&set.metadata, GENERATION)?;
    text.parse::<i64>().ok().map(|number| number.to_string())
}

pub fn failures_before(pod: &Pod) -> u32 {
    annotation(&pod.metadata, FAILURES).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// A pod with the spec that determines which nodes are eligible.
pub fn scheduling_pod(template: &PodTemplateSpec) -> Pod {
    let mut spec = template.spec.clone();
    spec.iter_mut().for_each(add_daemon_set_tolerations);
    Pod { metadata: ObjectMeta::default(), spec, status: None }
}

/// Pins a pod to a node. This replaces the template's required node affinity, which has already
/// been checked.
fn pin(spec: &mut PodSpec, node: &str) {
    let affinity = spec.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
    let named = NodeSelectorRequirement {
        key: NODE_FIELD.into(),
        operator: "In".into(),
        values: Some(vec![node.into()]),
    };
    affinity.required_during_scheduling_ignored_during_execution = Some(NodeSelector {
        node_selector_terms: vec![NodeSelectorTerm {
            match_fields: Some(vec![named]),
            match_expressions: None,
        }],
    });
}

impl Reconciler<'_> {
    /// The pod for a node, after `num_failures` consecutive failures.
    pub fn new_pod(&self, node: &str, num_failures: u32) -> Pod {
        let set = self.set;
        let prefix = name_prefix(self.set.name());
        let owner = controller_ref(set);
        let mut pod = from_template(&self.spec.template, set.namespace(), &prefix, owner);
        let labels: &mut BTreeMap<_, _> = pod.metadata.labels.get_or_insert_default();
        if let Some(generation) = &self.pods.rules.generation {
            labels.insert(GENERATION_LABEL.into(), generation.clone());
        }
        labels.insert(HASH_LABEL.into(), self.pods.rules.hash.clone());
        if num_failures > 0 {
            let annotations = pod.metadata.annotations.get_or_insert_default();
            annotations.insert(FAILURES.into(), num_failures.to_string());
        }
        if let Some(spec) = &mut pod.spec {
            add_daemon_set_tolerations(spec);
            pin(spec, node);
        }
        pod
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pinned_pod_gets_an_affinity_to_its_node() {
        let mut spec = PodSpec::default();
        pin(&mut spec, "n1");
        let required = spec.affinity.unwrap().node_affinity.unwrap();
        let terms = required
            .required_during_scheduling_ignored_during_execution
            .unwrap()
            .node_selector_terms;
        let fields = terms[0].match_fields.as_ref().unwrap();
        assert_eq!(fields[0].values.as_deref(), Some(&["n1".to_owned()][..]));
    }
}
