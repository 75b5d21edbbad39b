//! The Gateway API: creates the definitions of its kinds at the first start, and maintains the
//! status of its objects.
//!
//! Statuses follow from `kontiki_queries::GatewayIndex`, which the dispatcher also uses to
//! configure the nodes' proxies. While the settings disable `ingress`, no status is written.

mod class;
mod conditions;
mod definitions;
mod gateway;
mod policy;
mod route;

pub use class::ClassStatus;
pub use definitions::Definitions;
pub use gateway::GatewayStatus;
use kontiki_queries::{cluster_settings, is_cluster_settings};
use kontiki_routes::gateway::{BACKEND_TLS_POLICIES, GATEWAYS, LISTENER_SETS};
pub use policy::PolicyStatus;
pub use route::RouteStatus;
use serde_json::Value;

use crate::framework::prelude::*;

fn is_disabled(view: &View<'_>) -> bool {
    cluster_settings(view.snapshot).disabled.ingress
}

/// Whether there is any object whose status depends on many others.
fn is_in_use(view: &View<'_>) -> bool {
    [GATEWAYS, LISTENER_SETS, BACKEND_TLS_POLICIES].iter().any(|it| view.snapshot.count(it) > 0)
}

/// Maps any object to the singleton key, if the Gateway API is in use.
fn singleton_if_in_use(view: &View<'_>, _: &Object) -> Vec<WorkKey> {
    Vec::from_iter(is_in_use(view).then(WorkKey::singleton))
}

/// Maps an object to the singleton key, if the evaluation of any object depends on it.
fn singleton_if_input(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let is_input = is_in_use(view)
        && (is_cluster_settings(&object.key) || view.gateway_api().is_input(&object.key));
    Vec::from_iter(is_input.then(WorkKey::singleton))
}

/// The keys of the routes that depend on an object.
pub(crate) fn routes_reading(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let index = view.gateway_api();
    index.readers(&object.key).map(|route| WorkKey::for_object(&route.object)).collect()
}

/// Whether an update of a Gateway or a ListenerSet changes its spec, or more of its status than the
/// numbers of attached routes. Otherwise each new route would reconcile all others.
pub(crate) fn changes_more_than_route_counts(previous: &Object, parent: &Object) -> bool {
    let essentials = |object: &Object| {
        let mut value = object.value();
        let listeners = value.pointer_mut("/status/listeners").and_then(Value::as_array_mut);
        for listener in listeners.into_iter().flatten().filter_map(Value::as_object_mut) {
            listener.remove("attachedRoutes");
        }
        ["spec", "status"].map(|field| value.get_mut(field).map(Value::take))
    };
    essentials(previous) != essentials(parent)
}
