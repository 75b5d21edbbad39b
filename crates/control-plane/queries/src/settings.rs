//! Reads the cluster-wide settings from a snapshot.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use k8s_openapi::api::core::v1::ConfigMap;
use kontiki_base::resources::CONFIG_MAPS;
use kontiki_routes::ReservedHosts;
use kontiki_settings::{ClusterSettings, NAME, NAMESPACE};
use kontiki_state::{Key, Object, Snapshot};
use serde::Deserialize;

const POOL_ADDRESSES: &str = "kontiki-pool-addresses";
/// The only entry of the ConfigMap at [`pool_addresses_key`].
pub const POOL_ADDRESSES_FIELD: &str = "addresses.json";

static DEFAULTS: LazyLock<Arc<ClusterSettings>> = LazyLock::new(Arc::default);

/// The settings, which are parsed once for each revision of their ConfigMap.
pub fn cluster_settings(snapshot: &Snapshot) -> Arc<ClusterSettings> {
    let Some(object) = snapshot.find(CONFIG_MAPS, NAMESPACE, NAME) else {
        return Arc::clone(&DEFAULTS);
    };
    let Ok(settings) = object.project(|object: &Object| {
        // A ConfigMap that cannot be decoded has no usable key.
        let data = object.typed::<ConfigMap>().ok().and_then(|it| it.data.clone());
        Ok::<_, Infallible>(ClusterSettings::parse(&data.unwrap_or_default()).0)
    });
    settings
}

/// The setting `reserved-hosts`, which is indexed once for each revision of the ConfigMap.
pub fn reserved_hosts(snapshot: &Snapshot) -> Arc<ReservedHosts> {
    let Some(object) = snapshot.find(CONFIG_MAPS, NAMESPACE, NAME) else {
        return Arc::default();
    };
    let Ok(reserved) = object.project(|_: &Object| {
        Ok::<_, Infallible>(ReservedHosts::new(&cluster_settings(snapshot).reserved_hosts))
    });
    reserved
}

/// The key of the settings' ConfigMap.
pub fn cluster_settings_key() -> Key {
    Key::new(CONFIG_MAPS, NAMESPACE, NAME)
}

/// Whether a key is that of the settings' ConfigMap.
pub fn is_cluster_settings(key: &Key) -> bool {
    key.resource == *CONFIG_MAPS && &*key.namespace == NAMESPACE && &*key.name == NAME
}

/// The key of the ConfigMap in which the allocator lists the pool's addresses that are in use, as
/// JSON under [`POOL_ADDRESSES_FIELD`].
pub fn pool_addresses_key() -> Key {
    Key::new(CONFIG_MAPS, NAMESPACE, POOL_ADDRESSES)
}

/// Whether a key is [`pool_addresses_key`].
pub fn is_pool_addresses(key: &Key) -> bool {
    key.resource == *CONFIG_MAPS && &*key.namespace == NAMESPACE && &*key.name == POOL_ADDRESSES
}

/// The part of the allocator's record that queries need.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PoolRecord {
    shared: BTreeSet<IpAddr>,
}

/// Whether the allocator has given an address to the Ingresses. A damaged record counts as empty.
pub(crate) fn is_shared_address(snapshot: &Snapshot, address: IpAddr) -> bool {
    let Some(object) = snapshot.get(&pool_addresses_key()) else {
        return false;
    };
    let Ok(record) = object.project(|object: &Object| {
        let value = object.value();
        let json = value["data"][POOL_ADDRESSES_FIELD].as_str().unwrap_or_default();
        Ok::<_, Infallible>(serde_json::from_str::<PoolRecord>(json).unwrap_or_default())
    });
    record.shared.contains(&address)
}
