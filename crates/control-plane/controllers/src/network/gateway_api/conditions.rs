//! Builds conditions, and the lists of statuses that several controllers share.

use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_apimachinery::time::rfc3339;
use kontiki_routes::gateway::{CONTROLLER, ConditionReason};
use serde_json::{Value, json};

use crate::framework::prelude::*;

/// The schemas' limit for each list of conditions.
const MAX_CONDITIONS: usize = 8;

/// The type, status, reason and message of a condition.
pub(super) type Condition<'a> = (&'a str, bool, &'a str, &'a str);

/// A condition that holds unless there is a `failure`. Its reason is then its type.
pub(super) fn unless<'a>(
    kind: &'a str,
    failure: Option<&'a ConditionReason>,
    message: &'a str,
) -> Condition<'a> {
    failure.map_or((kind, true, kind, message), |it| (kind, false, it.reason, it.message.as_str()))
}

pub(super) fn resolved_refs(failure: Option<&ConditionReason>) -> Condition<'_> {
    unless("ResolvedRefs", failure, "All references are resolved")
}

/// Writes conditions for one generation of an object.
#[derive(Clone, Copy)]
pub(super) struct ConditionWriter {
    now_ms: u64,
    generation: i64,
}

/// A list in which each controller has its own entries.
pub(super) struct SharedList {
    /// The list's field in the status.
    pub(super) field: &'static str,
    /// The field that identifies an entry among those of one controller.
    pub(super) reference: &'static str,
    pub(super) max_entries: usize,
}

impl ConditionWriter {
    pub(super) fn new(view: &View<'_>, object: &Value) -> Self {
        let generation = object["metadata"]["generation"].as_i64().unwrap_or_default();
        Self { now_ms: view.now_ms, generation }
    }

    /// Replaces the `old` conditions, except other controllers', whose types have a domain. The
    /// transition time of a condition only changes with its status.
    pub(super) fn merge(self, old: &Value, new: &[Condition<'_>]) -> Value {
        let condition = |&(kind, holds, reason, message): &Condition<'_>| {
            let status = if holds { "True" } else { "False" };
            let same = items(old).iter().find(|it| it["type"] == kind && it["status"] == status);
            let now = || Value::from(rfc3339(self.now_ms));
            let since = same.map_or_else(now, |it| it["lastTransitionTime"].clone());
            json!({
                "type": kind,
                "status": status,
                "reason": reason,
                "message": message,
                "lastTransitionTime": since,
                "observedGeneration": self.generation,
            })
        };
        let foreign = items(old).iter().filter(|it| text(&it["type"]).contains('/')).cloned();
        new.iter().map(condition).chain(foreign).take(MAX_CONDITIONS).collect()
    }
}

impl SharedList {
    /// Replaces the built-in controller's entries with `own`, a list of references with their
    /// conditions. All entries keep their positions, so that two controllers cannot keep reordering
    /// the list forever.
    pub(super) fn set(
        &self,
        plan: &mut Plan,
        view: &View<'_>,
        object: &Object,
        mut own: Vec<(Value, [Condition<'_>; 2])>,
    ) {
        let value = object.value();
        let writer = ConditionWriter::new(view, &value);
        let entry = |(reference, conditions): (Value, [Condition<'_>; 2]), old: &Value| {
            let conditions = writer.merge(&old["conditions"], &conditions);
            let mut entry = json!({"controllerName": CONTROLLER, "conditions": conditions});
            entry[self.reference] = reference;
            entry
        };
        let old = items(&value["status"][self.field]);
        let mut new = Vec::new();
        for stored in old {
            if stored["controllerName"] != CONTROLLER {
                new.push(stored.clone());
            } else if let Some(idx) = own.iter().position(|it| it.0 == stored[self.reference]) {
                new.push(entry(own.remove(idx), stored));
            }
        }
        own.truncate(self.max_entries.saturating_sub(new.len()));
        new.extend(own.into_iter().map(|added| entry(added, &Value::Null)));
        if new != old {
            plan.edit_status(object, |value| value["status"][self.field] = new.into());
        }
    }
}
