//! Handles CertificateSigningRequests: approves the requests that nodes make for themselves, signs
//! approved requests, and deletes old requests. Upstream has three controllers for this:
//! csrapproving, csrsigning and csrcleaner.
//!
//! This module decides what may be signed. The signature is made by a `CertificateSigner`, which
//! holds the key.

mod approve;
mod authorization;
mod clean;
mod sign;

use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use kontiki_base::resources::{CERTIFICATE_SIGNING_REQUESTS, CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES};
use serde_json::{Value, json};

pub use self::sign::CertificateSigner;
use crate::framework::prelude::*;

/// The signer name of nodes' client certificates.
const NODE_CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";

type Request = Stored<CertificateSigningRequest>;

pub struct Certificates;

impl Controller for Certificates {
    fn name(&self) -> &'static str {
        "certificate-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            CERTIFICATE_SIGNING_REQUESTS => own_key,
            // An RBAC change may allow a pending request to be approved.
            CLUSTER_ROLE_BINDINGS => pending_requests,
            CLUSTER_ROLES => pending_requests,
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(request) = view.get::<CertificateSigningRequest>("", &key.name)? else {
            return Ok(plan);
        };
        match clean::due_ms(&request) {
            Some(due_ms) if due_ms <= view.now_ms => {
                plan.delete(&request.object);
                return Ok(plan);
            }
            Some(due_ms) => plan.requeue_after_ms(due_ms - view.now_ms),
            None => {}
        }
        approve::approve(view, &request, &mut plan)?;
        sign::sign(view, &request, &mut plan);
        Ok(plan)
    }
}

fn pending_requests(view: &View<'_>, _: &Object) -> Vec<WorkKey> {
    let is_pending = |request: &CertificateSigningRequest| {
        let conditions = request.status.as_ref().and_then(|it| it.conditions.as_ref());
        request.spec.signer_name == NODE_CLIENT_SIGNER && conditions.is_none_or(Vec::is_empty)
    };
    view.snapshot
        .list(CERTIFICATE_SIGNING_REQUESTS, None, None)
        .filter(|object| {
            object.typed::<CertificateSigningRequest>().is_ok_and(|it| is_pending(&it))
        })
        .map(|object| WorkKey::for_object(&object))
        .collect()
}

/// When the condition of a type was set, in Unix milliseconds.
fn condition_ms(request: &Request, kind: &str) -> Option<u64> {
    let status = request.status.as_ref()?;
    let condition = status.conditions.iter().flatten().find(|it| it.type_ == kind)?;
    Some(condition.last_update_time.as_ref().map_or(0, unix_ms))
}

fn has_condition(request: &Request, kind: &str) -> bool {
    condition_ms(request, kind).is_some()
}

fn is_issued(request: &Request) -> bool {
    certificate(request).is_some()
}

/// The issued certificate in PEM.
fn certificate(request: &Request) -> Option<&[u8]> {
    let certificate = request.status.as_ref()?.certificate.as_ref()?;
    Some(&*certificate.0).filter(|pem: &&[u8]| !pem.is_empty())
}

fn add_condition(view: &View<'_>, value: &mut Value, kind: &str, reason: &str, message: &str) {
    let now = kontiki_apimachinery::time::rfc3339(view.now_ms);
    let condition = json!({
        "type": kind,
        "status": "True",
        "reason": reason,
        "message": message,
        "lastUpdateTime": now,
        "lastTransitionTime": now,
    });
    array_mut(&mut value["status"]["conditions"]).push(condition);
}
