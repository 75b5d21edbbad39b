//! Finds out why a Deployment, a Job or another controller cannot create its pods.

use std::time::Duration;

use k8s_openapi::api::core::v1::Event;
use kontiki_apimachinery::accessors::newest;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::messages::{
    EXCEEDED_QUOTA, FAILED_QUOTA, MISSING_SERVICE_ACCOUNT, UNKNOWN_QUOTA_STATUS,
};

use crate::{Cause, reasons};

reasons! {
    list: REASONS;

    pub PODS_NOT_CREATED {
        name: "PodsNotCreated",
        checks: [WORKLOADS, JOBS],
        severity: Warning,
        severity_note: "error if no pod of a workload serves",
        hold: Duration::from_mins(1),
        page: "guides/explain",
        meaning: "The API refuses the pods, for example because of a quota or a missing \
                  ServiceAccount.",
    }
}

const QUOTA_ERRORS: [&str; 3] = [EXCEEDED_QUOTA, FAILED_QUOTA, UNKNOWN_QUOTA_STATUS];

/// Returns the newest Event in which a controller reports that the API refused a pod. The Event may
/// be out of date: the API may accept the pods by now.
pub fn creation_failure_event(events: &[Event]) -> Option<&Event> {
    newest(events, |it| it.reason.or_empty() == "FailedCreate")
}

/// Explains why the API refuses a controller's pods. `account` is the `serviceAccountName` of the
/// pod template, and `message` is the API's error.
pub fn pods_not_created(namespace: &str, account: &str, message: &str) -> Cause {
    let cause = Cause::of(PODS_NOT_CREATED, format!("Its pods cannot be created: {message}"));
    if message.contains(MISSING_SERVICE_ACCOUNT) && !account.is_empty() {
        let command = ["kubectl", "create", "serviceaccount", "-n", namespace, account];
        cause.remedy_command(&command, ", or correct `serviceAccountName`.")
    } else if QUOTA_ERRORS.iter().any(|it| message.contains(it)) {
        cause.remedy(format!("See `kubectl describe quota -n {namespace}`."))
    } else {
        cause
    }
}
