//! What the nodes' proxies have seen of the sites, and what `kontiki explain` says about the sites
//! that fail.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_base::resources::INGRESSES;
use kontiki_findings::{Cause, ObjectRef};
use kontiki_routes::failures::{Failure, Stage, Success};
use kontiki_routes::gateway::RouteKind;
use kontiki_state::Snapshot;

/// A failure is over if its node has had no request for this long, and if a request has succeeded
/// on another node at least this much later.
const MIN_IDLE_S: u64 = 30;

#[derive(Debug, Clone, Default)]
pub struct Sites {
    /// The failures of each Ingress and route.
    pub failures: BTreeMap<ObjectRef, Vec<SiteFailure>>,
    /// The nodes whose proxies connect to the backends of all sites, and that have answered.
    pub probing_nodes: Vec<Arc<str>>,
    /// For some of the objects in `failures`, the cause of the first step of a request that fails.
    pub diagnoses: BTreeMap<ObjectRef, Cause>,
    /// Why no proxy could be asked.
    pub unchecked: Option<String>,
}

#[derive(Debug, Clone)]
pub struct SiteFailure {
    pub node: Arc<str>,
    /// When the failure began, by the leader's clock.
    pub since_ms: u64,
    pub failure: Failure,
}

impl Sites {
    /// Adds a failure that a node has reported at `received_ms`. A failure of a kind of object that
    /// this release does not know is left out.
    pub fn add(&mut self, node: &Arc<str>, received_ms: u64, failure: &Failure) {
        let Failure { kind, namespace, name, age_s, .. } = failure;
        let Some(object) = object_ref(kind, namespace, name) else {
            return;
        };
        let since_ms = time_of(received_ms, *age_s);
        let seen = SiteFailure { node: node.clone(), since_ms, failure: failure.clone() };
        self.failures.entry(object).or_default().push(seen);
    }

    /// Removes the failures that a later success on another node has disproved. Without this, a
    /// node whose address has moved away during an outage would keep reporting its last errors.
    /// Call it after all failures are added.
    pub fn remove_disproved(&mut self, received_ms: u64, success: &Success) {
        let Success { kind, namespace, name, sites, age_s } = success;
        let Some(object) = object_ref(kind, namespace, name) else {
            return;
        };
        let succeeded_ms = time_of(received_ms, *age_s);
        if let Some(failures) = self.failures.get_mut(&object) {
            failures.retain(|it| it.failure.sites != *sites || !it.has_ended_by(succeeded_ms));
            if failures.is_empty() {
                self.failures.remove(&object);
            }
        }
    }
}

impl SiteFailure {
    /// A failure to connect can be particular to its node, and that node's probes notice its end.
    fn has_ended_by(&self, succeeded_ms: u64) -> bool {
        let Failure { stage, age_s, span_s, .. } = self.failure;
        let idle_after_s = span_s.saturating_add(MIN_IDLE_S);
        stage == Stage::Response
            && age_s >= idle_after_s
            && succeeded_ms >= self.since_ms.saturating_add(idle_after_s.saturating_mul(1000))
    }
}

/// Nodes report ages instead of times, because their clocks may differ from the leader's.
fn time_of(received_ms: u64, age_s: u64) -> u64 {
    received_ms.saturating_sub(age_s.saturating_mul(1000))
}

fn object_ref(kind: &str, namespace: &str, name: &str) -> Option<ObjectRef> {
    let resource = match kind {
        "Ingress" => INGRESSES,
        kind => RouteKind::ALL.into_iter().find(|it| it.name() == kind)?.resource(),
    };
    Some(ObjectRef::new(resource.as_str(), kind, namespace, name))
}

/// Whether the cluster has an Ingress or a route. Otherwise the proxies need not be asked.
pub fn has_sites(snapshot: &Snapshot) -> bool {
    let routes = RouteKind::ALL.map(|it| it.resource());
    routes.into_iter().chain([INGRESSES]).any(|resource| snapshot.count(resource) > 0)
}
