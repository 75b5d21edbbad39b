//! Publishes the CAs of the API's serving certificate as a ClusterTrustBundle, so that pods can
//! mount the bundle by its signer name.

use k8s_openapi::api::certificates::v1::{ClusterTrustBundle, ClusterTrustBundleSpec};
use kontiki_apimachinery::pem_blocks;
use kontiki_base::resources::{CLUSTER_ROLE_BINDINGS, CLUSTER_TRUST_BUNDLES};
use kontiki_kinds::auth::cluster_trust_bundle::name_prefix;
use kontiki_state::command::CONFIGURATION;

use crate::framework::prelude::*;
use crate::workloads::hash::template_hash;

const SIGNER: &str = "kubernetes.io/kube-apiserver-serving";
/// The binding that allows this controller to attest for the signer.
const BINDING: &str = "system:controller:kube-apiserver-serving-clustertrustbundle-publisher";

pub struct TrustBundlePublisher;

impl Controller for TrustBundlePublisher {
    fn name(&self) -> &'static str {
        "kube-apiserver-serving-clustertrustbundle-publisher"
    }

    fn watches(&self) -> &'static [Watch] {
        // The configuration changes with each step of a CA rotation.
        watches![CLUSTER_TRUST_BUNDLES => singleton_key, CONFIGURATION => singleton_key, CLUSTER_ROLE_BINDINGS => singleton_key]
    }

    fn initial_keys(&self) -> Vec<WorkKey> {
        vec![WorkKey::singleton()]
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let pem = &view.settings.root_ca_pem;
        let may_attest = view.snapshot.find(CLUSTER_ROLE_BINDINGS, "", BINDING).is_some();
        if !may_attest || pem_blocks::parse(pem).is_empty() {
            return Ok(plan);
        }
        let name = name_prefix(SIGNER) + &template_hash(&pem.as_str().into(), None);
        let Some(current) = view.snapshot.find(CLUSTER_TRUST_BUNDLES, "", &name) else {
            // The old bundles are only deleted in the next reconcile, so that a bundle always
            // exists.
            plan.create(&ClusterTrustBundle {
                metadata: ObjectMeta { name: Some(name), ..ObjectMeta::default() },
                spec: ClusterTrustBundleSpec {
                    signer_name: Some(SIGNER.to_owned()),
                    trust_bundle: pem.clone(),
                },
            });
            return Ok(plan);
        };
        plan.edit(&current, |value| value["spec"]["trustBundle"] = pem.as_str().into());
        for bundle in view.snapshot.list(CLUSTER_TRUST_BUNDLES, None, None) {
            if bundle.header.field("spec.signerName") == Some(SIGNER) && bundle.key != current.key {
                plan.delete(&bundle);
            }
        }
        Ok(plan)
    }
}
