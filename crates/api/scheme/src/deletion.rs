//! Deletion: a deleted object remains, marked, until its grace period has passed and no finalizer
//! is left.
//!
//! The API server and the controllers share these rules.

use kontiki_apimachinery::meta::{FOREGROUND_FINALIZER, Meta, ORPHAN_FINALIZER, metadata_mut};
use kontiki_apimachinery::pod::HasPhase;
use kontiki_apimachinery::time;
use kontiki_base::resources::NAMESPACES;
use serde_json::{Value, json};

use crate::kind::Kind;

/// The grace period of a pod that specifies none.
const DEFAULT_GRACE_SECONDS: i64 = 30;

/// What happens to an object's dependents when it is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Propagation {
    /// They remain, without an owner.
    Orphan,
    /// They are deleted after the owner.
    #[default]
    Background,
    /// They are deleted before the owner.
    Foreground,
}

impl Propagation {
    /// The value of `propagationPolicy`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Orphan => "Orphan",
            Self::Background => "Background",
            Self::Foreground => "Foreground",
        }
    }

    /// Parses `propagationPolicy`.
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Orphan, Self::Background, Self::Foreground]
            .into_iter()
            .find(|policy| policy.name() == text)
    }
}

/// Stores the propagation as a finalizer, which the garbage collector removes.
pub fn set_propagation(object: &mut Value, propagation: Propagation) {
    let finalizer = match propagation {
        Propagation::Orphan => Some(ORPHAN_FINALIZER),
        Propagation::Foreground => Some(FOREGROUND_FINALIZER),
        Propagation::Background => None,
    };
    let mut finalizers = Meta::new(object).finalizers();
    finalizers.retain(|name| *name != ORPHAN_FINALIZER && *name != FOREGROUND_FINALIZER);
    finalizers.extend(finalizer);
    let finalizers = (!finalizers.is_empty()).then(|| json!(finalizers));
    let metadata = metadata_mut(object);
    match finalizers {
        Some(finalizers) => metadata.insert("finalizers".into(), finalizers),
        None => metadata.remove("finalizers"),
    };
}

/// Marks an object as being deleted (upstream's `rest.BeforeDelete`). If it is marked already, this
/// can only shorten the grace period, and only if `grace_seconds` is given.
pub fn mark_deleted(kind: &Kind, object: &mut Value, grace_seconds: Option<i64>, now_ms: u64) {
    let grace = if kind.graceful_delete() { pod_grace(object, grace_seconds) } else { 0 };
    let meta = Meta::new(object);
    if meta.is_deleting() {
        let pending = pending_grace(meta);
        if kind.graceful_delete() && grace_seconds.is_some() && grace < pending {
            let end_ms = time::parse(meta.text("deletionTimestamp")).unwrap_or(now_ms);
            let start_ms = end_ms.saturating_sub(pending.unsigned_abs() * 1000);
            if start_ms + grace.unsigned_abs() * 1000 < now_ms {
                // The shorter period is already over. The deadline does not move into the past,
                // and a graceful deletion stays one, so that the node still stops the pod.
                set_deadline(object, now_ms, grace.min(1));
            } else {
                set_deletion_timestamp(object, start_ms, grace);
            }
        }
        return;
    }
    set_deletion_timestamp(object, now_ms, grace);
    kind.prepare_delete(object, &time::rfc3339(now_ms));
    let generation = Meta::new(object).generation();
    if kind.has_generation() && generation > 0 {
        metadata_mut(object).insert("generation".into(), json!(generation + 1));
    }
    if kind.resource() == NAMESPACES {
        object["status"]["phase"] = json!("Terminating");
    }
}

/// Whether a marked object can be removed: it has no grace period and no finalizers left.
pub fn is_finalized(object: &Value) -> bool {
    let meta = Meta::new(object);
    let namespace_finalizers = || {
        let finalizers = object["spec"]["finalizers"].as_array();
        object["kind"] == "Namespace" && finalizers.is_some_and(|list| !list.is_empty())
    };
    meta.is_deleting()
        && pending_grace(meta) == 0
        && meta.finalizers().is_empty()
        && !namespace_finalizers()
}

fn pending_grace(meta: Meta<'_>) -> i64 {
    meta.get("deletionGracePeriodSeconds").and_then(Value::as_i64).unwrap_or_default()
}

fn set_deletion_timestamp(object: &mut Value, start_ms: u64, grace_seconds: i64) {
    set_deadline(object, start_ms + grace_seconds.unsigned_abs() * 1000, grace_seconds);
}

fn set_deadline(object: &mut Value, end_ms: u64, grace_seconds: i64) {
    let metadata = metadata_mut(object);
    metadata.insert("deletionTimestamp".into(), time::rfc3339(end_ms).into());
    metadata.insert("deletionGracePeriodSeconds".into(), grace_seconds.into());
}

/// The grace period of a pod (upstream's `podStrategy.CheckGracefulDelete`): zero if the pod does
/// not run, and at least one second if it is negative.
fn pod_grace(pod: &Value, requested: Option<i64>) -> i64 {
    let from_spec = pod["spec"]["terminationGracePeriodSeconds"].as_i64();
    let node = pod["spec"]["nodeName"].as_str().unwrap_or_default();
    if node.is_empty() || pod.phase().is_terminal() {
        return 0;
    }
    match requested.or(from_spec).unwrap_or(DEFAULT_GRACE_SECONDS) {
        ..0 => 1,
        // Limited, because the timestamp could not represent longer periods.
        period => period.min(i64::from(i32::MAX)),
    }
}
