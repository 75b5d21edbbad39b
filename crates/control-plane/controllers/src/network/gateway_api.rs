//! The Gateway API: creates the definitions of its kinds at the first start, and maintains the
//! status of its objects.
//!
//! Statuses are computed by `kontiki_routes::gateway`, which the dispatcher also uses to configure
//! the nodes' proxies.

mod definitions;
mod status;

pub use definitions::Definitions;
use kontiki_apimachinery::json::lenient::items;
use serde_json::{Value, json};
pub use status::{ClassStatus, GatewayStatus, RouteStatus};

use crate::framework::prelude::*;

/// The type, status, reason and message of a condition.
type Condition<'a> = (&'a str, bool, &'a str, &'a str);

/// Merges new conditions into the old ones. The transition time of a condition only changes with
/// its status.
fn conditions(view: &View<'_>, meta: &ObjectMeta, old: &Value, new: &[Condition<'_>]) -> Value {
    let condition = |(kind, holds, reason, message): &Condition<'_>| {
        let status = if *holds { "True" } else { "False" };
        let same = items(old).iter().find(|it| it["type"] == *kind && it["status"] == status);
        let now = || kontiki_apimachinery::time::rfc3339(view.now_ms).into();
        let since = same.map_or_else(now, |it| it["lastTransitionTime"].clone());
        json!({
            "type": kind,
            "status": status,
            "reason": reason,
            "message": message,
            "lastTransitionTime": since,
            "observedGeneration": meta.generation.unwrap_or_default(),
        })
    };
    new.iter().map(condition).collect()
}
