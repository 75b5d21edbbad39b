//! The ConfigMap that lists the pool's addresses that are in use. It tells the nodes which
//! addresses to hold.
//!
//! The record is derived from the statuses of the objects, so it is restored if somebody edits or
//! deletes it. Agents of all versions read the JSON. Fields may be added, but must never change
//! their meaning.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use kontiki_apimachinery::json::lenient::text;
use kontiki_base::resources::{CONFIG_MAPS, CONFIGURATIONS};
use kontiki_queries::{POOL_ADDRESSES_FIELD, pool_addresses_key};
use kontiki_state::{Key, Snapshot};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::allocator::Allocator;
use super::service::{Balancer, status_addresses};
use crate::framework::prelude::*;

/// The name of the configuration in which the replicas record their addresses.
pub(super) const DIRECTORY: &str = "replicas";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Record {
    /// The cluster's ID, including its generation. Nodes have no other source for it.
    pub(super) cluster_id: String,
    pub(super) addresses: BTreeMap<IpAddr, Entry>,
    /// The floating IPs among `addresses`, each with the node that has to run its hook.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) floating_ips: BTreeMap<IpAddr, Option<String>>,
    /// The addresses of the Ingresses.
    pub(crate) shared: BTreeSet<IpAddr>,
    /// The dedicated addresses of Services. An address stays here until it has left the Service's
    /// status, even if it has left the pool. Otherwise the ports in that status would count as held
    /// at the shared addresses.
    pub(super) own: BTreeSet<IpAddr>,
}

/// What a node must have to hold an address.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Entry {
    pub needs_proxy: bool,
    /// The namespace and name of the oldest Service at the address.
    pub service: Option<(String, String)>,
    /// Whether the node must run an endpoint of that Service.
    pub needs_endpoint: bool,
}

impl Record {
    pub(crate) fn read(snapshot: &Snapshot) -> Arc<Self> {
        snapshot.get(&pool_addresses_key()).map(|object| Self::of(&object)).unwrap_or_default()
    }

    /// A damaged record counts as empty.
    pub(crate) fn of(config_map: &Object) -> Arc<Self> {
        let Ok(record) = config_map.project(|object: &Object| {
            let value = object.value();
            let parsed = serde_json::from_str::<Self>(text(&value["data"][POOL_ADDRESSES_FIELD]));
            Ok::<_, Infallible>(parsed.unwrap_or_default())
        });
        record
    }

    /// Copies the entries of the `old` record that are still needed.
    pub(super) fn carry_over(
        &mut self,
        old: &Self,
        allocator: &Allocator<'_>,
        balancers: &[Balancer],
        undecodable: &[Arc<Object>],
    ) {
        let listed = balancers.iter().flat_map(|it| it.request.current.iter().copied());
        self.own.extend(listed.filter(|it| old.own.contains(it) && !allocator.contains(*it)));
        for address in undecodable.iter().flat_map(|it| status_addresses(&it.value())) {
            if let Some(entry) = old.addresses.get(&address) {
                self.addresses.entry(address).or_insert_with(|| entry.clone());
            }
        }
    }

    /// Stores the record, or deletes the ConfigMap if there is nothing to record.
    pub(super) fn write(&self, snapshot: &Snapshot, plan: &mut Plan) {
        let data = (!self.addresses.is_empty() || !self.own.is_empty())
            .then(|| json!({POOL_ADDRESSES_FIELD: to_value(self).to_string()}));
        store(snapshot, &pool_addresses_key(), data, plan);
    }
}

/// Creates or updates a ConfigMap with this `data`. Deletes the ConfigMap if `data` is `None`.
pub(super) fn store(snapshot: &Snapshot, key: &Key, data: Option<Value>, plan: &mut Plan) {
    match (snapshot.get(key), data) {
        (Some(stored), None) => plan.delete(&stored),
        (Some(stored), Some(data)) => plan.edit(&stored, |value| value["data"] = data),
        (None, None) => {}
        (None, Some(data)) => {
            let metadata = json!({"namespace": &*key.namespace, "name": &*key.name});
            let object = json!({
                "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data,
            });
            plan.create_value(CONFIG_MAPS, object);
        }
    }
}

/// What the replicas have recorded about themselves.
pub(super) struct Directory {
    pub cluster_id: String,
    /// The virtual IP with the API's port.
    pub api: Option<SocketAddr>,
}

impl Directory {
    pub(super) fn read(view: &View<'_>) -> Self {
        let stored = view.snapshot.find(CONFIGURATIONS, "", DIRECTORY);
        let value = stored.map(|it| it.value()).unwrap_or_default();
        Self {
            cluster_id: text(&value["clusterId"]).to_owned(),
            api: text(&value["shared"]["virtualIp"]).parse().ok(),
        }
    }

    pub(super) fn virtual_ip(&self) -> Option<IpAddr> {
        self.api.map(|address| address.ip())
    }
}
