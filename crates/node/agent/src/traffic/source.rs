//! Builds the updates for the traffic process from the cache of assigned objects.
//!
//! This module keeps little state of its own. Routes, certificates and settings are passed on as
//! the JSON that the agent has received, and Services are converted when they are sent.

use std::sync::Arc;

use ipnet::IpNet;
use kontiki_agent_core::cache::ObjectCache;
use kontiki_base::resources::{NODE_SETTINGS, ResourceId, SERVICES};
use kontiki_routes::{CERTIFICATES, ROUTES};
use kontiki_traffic::{Change, DnsConfig, Kind, LocalPods, Source, Update, parse_settings};
use parking_lot::Mutex;

use super::addresses::Addresses;
use super::node_state::NodeStateSource;
use super::{pods, services};

/// The resources whose objects the process gets unchanged.
const PASSED_ON: [(&ResourceId, Kind); 3] =
    [(NODE_SETTINGS, Kind::Settings), (ROUTES, Kind::Routes), (CERTIFICATES, Kind::Certificate)];

pub struct AssignedState {
    cache: Arc<ObjectCache>,
    /// The config of the DNS server, and whether it has been sent. It is `None` until the first
    /// complete assignment.
    dns: Mutex<Option<(DnsConfig, bool)>>,
    /// The pods that were sent last.
    pods: Mutex<LocalPods>,
    pub(super) sibling_cidrs: Mutex<Vec<IpNet>>,
    pub(super) addresses: Mutex<Addresses>,
    pub(super) node: Mutex<NodeStateSource>,
}

impl AssignedState {
    pub fn new(cache: Arc<ObjectCache>) -> Self {
        Self {
            cache,
            dns: Mutex::default(),
            pods: Mutex::default(),
            sibling_cidrs: Mutex::default(),
            addresses: Mutex::default(),
            node: Mutex::default(),
        }
    }

    /// Sets the config of the DNS server. Call this only after a complete assignment, because it
    /// also allows the state of the traffic process to be replaced.
    pub fn set_dns(&self, config: DnsConfig) {
        let mut dns = self.dns.lock();
        if dns.as_ref().is_none_or(|(known, _)| *known != config) {
            *dns = Some((config, false));
        }
    }

    pub fn is_dns_disabled(&self) -> bool {
        parse_settings(self.cache.list_json(NODE_SETTINGS).values().next()).disabled.dns
    }
}

impl Source for AssignedState {
    fn is_complete(&self) -> bool {
        self.dns.lock().is_some()
    }

    fn take_update(&self, is_complete: bool) -> Update {
        // Take the delta before reading the cache, so that any later change is in the next delta.
        let mut delta = self.cache.take_traffic_delta();
        let is_complete = is_complete || delta.complete;
        let mut changes = Vec::new();
        if let Some((config, is_sent)) = self.dns.lock().as_mut()
            && (!std::mem::replace(is_sent, true) || is_complete)
        {
            changes.push(Change::dns(config));
        }
        for (resource, kind) in PASSED_ON {
            if is_complete {
                let all = self.cache.list_json(resource).into_iter();
                changes.extend(all.map(|(name, json)| Change { kind, name, json }));
                continue;
            }
            for name in delta.objects.remove(resource).into_iter().flatten() {
                // An object that is gone has no JSON, which makes the change a removal.
                let json = self.cache.json(resource, &name.0, &name.1).unwrap_or_default();
                changes.push(Change { kind, name, json });
            }
        }
        let services = if is_complete {
            self.cache.list_json(SERVICES).into_keys().collect()
        } else {
            delta.objects.remove(SERVICES).unwrap_or_default()
        };
        changes.extend(services::changes(&self.cache, &services));
        let addresses = self.addresses.lock().update(&self.cache, &services, is_complete);
        changes.extend(addresses.as_ref().map(Change::addresses));
        let has_rules = self.addresses.lock().node.has_rules;
        let node = self.node.lock().update(&self.cache, has_rules, is_complete);
        changes.extend(node.as_ref().map(Change::node));
        let sibling_cidrs = self.sibling_cidrs.lock().clone();
        let pods = LocalPods { by_address: pods::by_address(&self.cache), sibling_cidrs };
        let mut sent = self.pods.lock();
        if pods != *sent || (is_complete && !pods.is_empty()) {
            changes.push(Change::pods(&pods));
            *sent = pods;
        }
        Update { is_complete, changes }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kontiki_base::resources::ENDPOINT_SLICES;
    use kontiki_proto::node::AssignmentChange;
    use kontiki_traffic::Service;
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::change;

    fn slice(service: &str, endpoints: &Value) -> AssignmentChange {
        let metadata = json!({"labels": {"kubernetes.io/service-name": service}});
        let slice = json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints,
            "ports": [{"name": "http", "port": 8080}]});
        change(ENDPOINT_SLICES.as_str(), "d", "slice", "", &slice)
    }

    fn names(update: &Update) -> Vec<(Kind, &str)> {
        update.changes.iter().map(|it| (it.kind, it.name.1.as_str())).collect()
    }

    #[test]
    fn process_gets_everything_once_and_then_only_changes() {
        let cache = Arc::new(ObjectCache::default());
        let state = AssignedState::new(Arc::clone(&cache));
        let service = |name: &str, ip: &str| {
            let spec = json!({"clusterIP": ip, "ports": [{"name": "http", "port": 80}]});
            change(SERVICES.as_str(), "d", name, "", &json!({"spec": spec}))
        };
        let routes = change(ROUTES.as_str(), "d", "r", "", &json!({"later": true}));
        let endpoints = json!([
            {"addresses": ["10.244.1.2"], "hostname": "db-0"},
            {"addresses": ["10.244.1.3"], "conditions": {"ready": false, "serving": true}},
        ]);
        let objects = [
            service("db", "None"),
            service("web", "10.96.0.7"),
            slice("db", &endpoints),
            routes.clone(),
        ];
        cache.apply(true, objects.into());
        assert!(!state.is_complete());
        state.set_dns(DnsConfig {
            listen_ip: [10, 244, 1, 1].into(),
            service_ip: [10, 96, 0, 10].into(),
            domain: "cluster.local".into(),
            networks: Vec::new(),
            hosts: Default::default(),
        });
        let all = state.take_update(false);
        let services = [(Kind::Service, "db"), (Kind::Service, "web")];
        assert!(state.is_complete() && all.is_complete);
        assert_eq!(names(&all), [[(Kind::Dns, ""), (Kind::Routes, "r")], services].concat());
        assert_eq!(all.changes[1].json, routes.object_json);
        let db: Service = serde_json::from_slice(&all.changes[2].json).unwrap();
        let found = &db.slices[0];
        assert_eq!((db.ports[0].port, found.ports[0].port), (80, 8080));
        assert_eq!((found.ready[0].name.as_deref(), found.serving.len()), (Some("db-0"), 1));
        assert_eq!(state.take_update(false), Update::default());

        cache.apply(false, vec![slice("web", &endpoints)]);
        assert_eq!(names(&state.take_update(false)), services, "the slice has moved");
        cache.apply(false, vec![AssignmentChange { object_json: Bytes::new(), ..routes }]);
        let removal = Change::removal(Kind::Routes, ("d".into(), "r".into()));
        assert_eq!(state.take_update(false).changes, [removal]);
        assert_eq!(state.take_update(true).changes.len(), 3);
    }
}
