//! Updates the routes and certificates that the nodes' proxies should have, and returns the changes
//! to send to the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use kontiki_base::resources::SECRETS;
use kontiki_proto::node::AssignmentChange;
use kontiki_queries::{GatewayIndex, IngressIndex};
use kontiki_routes::{Host, ingress};
use kontiki_state::{Key, Object, Snapshot};

use super::{Collector, Desired, certificate_key, routes_key, stand_in_key};
use crate::assignment::removals;

type Objects = BTreeMap<Key, AssignmentChange>;

impl Desired {
    pub fn rebuild(&mut self, snapshot: &Snapshot, index: &GatewayIndex) -> Vec<AssignmentChange> {
        let old = std::mem::replace(self, Self::collect(snapshot, index));
        changes(snapshot, &old.objects, &self.objects)
    }

    /// Recomputes only the routes and certificates that depend on the changed `ingresses` and
    /// `secrets`. `ingresses` holds both the old and the new state of each Ingress. Returns `None`
    /// and changes nothing if a full rebuild is needed.
    pub fn update(
        &mut self,
        snapshot: &Snapshot,
        index: &IngressIndex,
        ingresses: &[Arc<Object>],
        secrets: Vec<Key>,
    ) -> Option<Vec<AssignmentChange>> {
        let secrets = self.affected_secrets(ingresses, secrets);
        let users = secrets.iter().flat_map(|secret| index.users(secret));
        let users: BTreeSet<&Key> = users.chain(ingresses.iter().map(|it| &it.key)).collect();
        let of_gateways =
            secrets.iter().filter_map(|it| self.gateway_certificates.get_key_value(it));
        let mut collector = Collector::new(snapshot);
        collector.certificates =
            of_gateways.map(|(key, hosts)| (key.clone(), hosts.clone())).collect();
        if users.is_empty() && collector.certificates.is_empty() {
            return Some(Vec::new());
        }
        let old = self.objects_of(&users, &secrets);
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

    fn affected_secrets(&self, ingresses: &[Arc<Object>], changed: Vec<Key>) -> BTreeSet<Key> {
        let named = ingresses.iter().flat_map(|it| IngressIndex::references(it));
        let mut secrets: BTreeSet<Key> = named.filter(|key| key.resource == SECRETS).collect();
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
