//! Slows down the rolling update of pods that have no readiness probe. Such a pod is ready as soon
//! as it starts, so all old pods would be gone before the first new one crashes.
//!
//! The slowdown is called a hold. It is a temporary `minReadySeconds`, which the workload keeps
//! until its rollout has succeeded. That field is not part of the pod template, so setting or
//! removing it does not replace any pods.

use anyhow::Result;
use bytes::Bytes;
use kontiki_client::json::items;
use kontiki_client::objects::ObjectClient;
use serde_json::{Value, json};

use super::watch::MONITOR;
use crate::undo::marks::HELD;
use crate::workload::{Spec, is_workload};

/// The value of the temporary `minReadySeconds`. It is the time for which new pods are watched for
/// crashes, plus two seconds to allow for rounded timestamps and for a late status report from the
/// node.
const HOLD_SECONDS: u64 = MONITOR.as_secs() + 2;

/// Whether this object can have a rolling update, and so may need a hold.
pub(super) fn may_need(before: &Value) -> bool {
    is_workload(before) && before["kind"] != "Job"
}

/// Whether the update from `before` to `after` needs a hold. It needs none if the user has set
/// `minReadySeconds`.
pub(super) fn is_needed(before: &Value, after: &Value) -> bool {
    let spec = Spec::of(after);
    let containers = items(&spec.template["spec"]["containers"]);
    spec.template != Spec::of(before).template
        && spec.strategy.type_ != "Recreate"
        && spec.min_ready_seconds == 0
        && spec.progress_deadline_seconds.is_none_or(|it| it > HOLD_SECONDS)
        && containers.iter().all(|it| it["readinessProbe"].is_null())
}

/// Adds the hold to a patch. Returns `None` if the patch does not change the spec.
pub(super) fn add(patch: &[u8]) -> Option<Bytes> {
    let mut patch: Value = serde_json::from_slice(patch).ok()?;
    let spec = patch.get_mut("spec")?.as_object_mut()?;
    spec.insert("minReadySeconds".to_owned(), HOLD_SECONDS.into());
    patch["metadata"]["annotations"][HELD] = "true".into();
    Some(patch.to_string().into())
}

pub(super) async fn lift(objects: &ObjectClient, path: &str) -> Result<()> {
    let Some(workload) = objects.get(path).await? else {
        return Ok(());
    };
    let mut patch = json!({"metadata": {"annotations": {HELD: null}}});
    if Spec::of(&workload).min_ready_seconds == HOLD_SECONDS {
        patch["spec"] = json!({"minReadySeconds": null});
    }
    objects.patch(path, "application/merge-patch+json", &patch).await?.check()
}
