//! Updates the routes and certificates that the nodes' proxies should have, and returns the changes
//! to send to the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use kontiki_base::resources::SECRETS;
use kontiki_proto::node::AssignmentChange;
use kontiki_queries::certificates::challenges_key;
use kontiki_queries::{GatewayIndex, IngressIndex, SnapshotResolver};
use kontiki_routes::{Host, ingress};
use kontiki_state::{Key, Object, Snapshot};

use super::{Collector, Desired, certificate_key, routes_key, stand_in_key};
use crate::assignment::removals;

type Objects = BTreeMap<Key, AssignmentChange>;

/// The changes that [`Desired::update`] handles without a full rebuild.
pub struct ChangedInputs {
    /// The old and the new state of each Ingress, next to each other.
    pub ingresses: Vec<Arc<Object>>,
    pub secrets: Vec<Key>,
    /// Whether the ConfigMap with the ACME challenges has changed.
    pub challenges: bool,
}

impl Desired {
    pub fn rebuild(&mut self, snapshot: &Snapshot, index: &GatewayIndex) -> Vec<AssignmentChange> {
        let old = std::mem::replace(self, Self::collect(snapshot, index));
        changes(snapshot, &old.objects, &self.objects)
    }

    /// Recomputes only the routes and certificates that depend on the changed objects. Returns
    /// `None` and changes nothing if a full rebuild is needed.
    pub fn update(
        &mut self,
        snapshot: &Snapshot,
        index: &IngressIndex,
        gateway_api: &GatewayIndex,
        changed: ChangedInputs,
    ) -> Option<Vec<AssignmentChange>> {
        let ChangedInputs { ingresses, secrets, challenges } = changed;
        let secrets = self.affected_secrets(snapshot, &ingresses, secrets);
        let users = secrets.iter().flat_map(|secret| index.users(secret));
        let users: BTreeSet<&Key> = users.chain(ingresses.iter().map(|it| &it.key)).collect();
        let of_gateways =
            secrets.iter().filter_map(|it| self.gateway_certificates.get_key_value(it));
        let mut collector = Collector::new(snapshot);
        collector.certificates =
            of_gateways.map(|(key, hosts)| (key.clone(), hosts.clone())).collect();
        if users.is_empty() && collector.certificates.is_empty() && !challenges {
            return Some(Vec::new());
        }
        let mut old = self.objects_of(&users, &secrets);
        if challenges {
            let key = routes_key("ConfigMap", &challenges_key());
            old.extend(self.objects.get(&key).cloned().map(|change| (key, change)));
            collector.add_challenges(gateway_api);
        }
        // One of `self.objects` may list the hosts that are reserved for certain namespaces. Only a
        // full rebuild updates that list. It depends on which Ingresses use wildcard hosts, and it
        // is only sent while at least one other object exists. So rebuild if a changed Ingress has
        // a wildcard, or if the list might be the only object that this update leaves untouched.
        // The latter check also holds if Ingress support is disabled, because `self.objects` is
        // empty then.
        let changes_wildcards =
            !collector.reserved.is_empty() && ingresses.iter().any(has_wildcard);
        if changes_wildcards || self.objects.len() <= old.len() + 1 {
            return None;
        }
        for object in users.iter().filter_map(|key| snapshot.get(key)) {
            collector.add_ingress(&object);
        }
        // Drop the certificates of unchanged Secrets. Their host lists are incomplete here, because
        // other Ingresses may use the same Secrets.
        collector.certificates.retain(|secret, _| secrets.contains(secret));
        collector.add_certificates();
        let new = collector.desired;
        let changes = changes(snapshot, &old, &new.objects);
        for key in old.keys() {
            self.objects.remove(key);
        }
        for secret in &secrets {
            self.stand_ins.remove(&stand_in_key(secret));
        }
        self.objects.extend(new.objects);
        self.stand_ins.extend(new.stand_ins);
        Some(changes)
    }

    fn affected_secrets(
        &self,
        snapshot: &Snapshot,
        ingresses: &[Arc<Object>],
        changed: Vec<Key>,
    ) -> BTreeSet<Key> {
        let mut secrets = BTreeSet::new();
        for states in ingresses.chunk_by(|a, b| a.key == b.key) {
            let used: Vec<_> = states.iter().map(|it| used_certificates(snapshot, it)).collect();
            // Thousands of Ingresses may share a wildcard certificate. They need not all be read
            // when only the rules or the status of one have changed.
            if !matches!(&used[..], [old, new] if old == new) {
                secrets.extend(used.into_iter().flatten().map(|(secret, _)| secret));
            }
        }
        secrets.extend(changed.iter().filter_map(|key| self.stand_ins.get(key)).cloned());
        secrets.extend(changed);
        secrets
    }

    fn objects_of(&self, ingresses: &BTreeSet<&Key>, secrets: &BTreeSet<Key>) -> Objects {
        let entry = |key| self.objects.get(&key).cloned().map(|change| (key, change));
        let routes = ingresses.iter().filter_map(|it| entry(routes_key("Ingress", it)));
        let chunks = |secret| (0..).map_while(move |idx| entry(certificate_key(secret, idx)));
        routes.chain(secrets.iter().flat_map(chunks)).collect()
    }
}

/// The TLS Secrets of an Ingress, each with its hosts; none if Kontiki does not serve the Ingress.
fn used_certificates(snapshot: &Snapshot, object: &Object) -> Vec<(Key, Vec<Host>)> {
    let Ok(parsed) = object.typed::<Ingress>() else {
        return Vec::new();
    };
    if ingress::claim(&parsed, &SnapshotResolver(snapshot)).is_none() {
        return Vec::new();
    }
    let key = |name: &str| Key::new(SECRETS, Arc::clone(&object.key.namespace), name);
    ingress::certificates(&parsed).into_iter().map(|(name, hosts)| (key(name), hosts)).collect()
}

fn has_wildcard(object: &Arc<Object>) -> bool {
    object.typed::<Ingress>().is_ok_and(|it| !ingress::rule_hosts(&it).iter().all(Host::is_exact))
}

fn changes(snapshot: &Snapshot, old: &Objects, new: &Objects) -> Vec<AssignmentChange> {
    let mut changes = removals(old.keys(), new, snapshot.revision());
    for (key, change) in new {
        if old.get(key).is_none_or(|old| old.object_json != change.object_json) {
            changes.push(change.clone());
        }
    }
    changes
}
