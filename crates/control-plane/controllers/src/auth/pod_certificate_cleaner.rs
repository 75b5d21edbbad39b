//! Deletes PodCertificateRequests some time after their creation, whether or not they were
//! answered. A node has its certificate by then, or asks again.

use k8s_openapi::api::certificates::v1::PodCertificateRequest;
use kontiki_base::resources::POD_CERTIFICATE_REQUESTS;

use crate::framework::prelude::*;

const KEEP_MS: u64 = 15 * 60 * 1000;

pub struct PodCertificateCleaner;

impl Controller for PodCertificateCleaner {
    fn name(&self) -> &'static str {
        "podcertificaterequest-cleaner-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![POD_CERTIFICATE_REQUESTS => own_key]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        if let Some(request) = view.get::<PodCertificateRequest>(&key.namespace, &key.name)? {
            match (created_ms(&request.metadata) + KEEP_MS).saturating_sub(view.now_ms) {
                0 => plan.delete(&request.object),
                left_ms => plan.requeue_after_ms(left_ms),
            }
        }
        Ok(plan)
    }
}
