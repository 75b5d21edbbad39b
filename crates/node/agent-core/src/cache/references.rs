//! Looks up the ConfigMaps and Secrets of one pod. Each object is decoded only once, even if the
//! pod refers to it many times.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kontiki_base::resources::{CONFIG_MAPS, SECRETS};

use super::ObjectCache;

/// The keys and values of a ConfigMap or Secret.
pub struct ObjectData {
    pub data: BTreeMap<String, Vec<u8>>,
    /// A ConfigMap's `binaryData`, which only volumes use.
    pub binary_data: BTreeMap<String, Vec<u8>>,
}

impl ObjectData {
    pub fn all(&self) -> impl Iterator<Item = (&String, &Vec<u8>)> {
        self.data.iter().chain(&self.binary_data)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectKind {
    ConfigMap,
    Secret,
}

impl ObjectKind {
    /// The name in the kubelet's messages.
    pub fn lowercase(self) -> &'static str {
        match self {
            Self::ConfigMap => "configmap",
            Self::Secret => "secret",
        }
    }
}

pub struct ReferencedObjects<'a> {
    cache: &'a ObjectCache,
    namespace: &'a str,
    decoded: BTreeMap<(ObjectKind, String), Arc<ObjectData>>,
}

impl<'a> ReferencedObjects<'a> {
    pub fn new(cache: &'a ObjectCache, namespace: &'a str) -> Self {
        Self { cache, namespace, decoded: BTreeMap::new() }
    }

    /// Whether [`Self::get`] has returned this object before.
    pub fn contains(&self, kind: ObjectKind, name: &str) -> bool {
        self.decoded.contains_key(&(kind, name.to_owned()))
    }

    /// `None` if the object does not exist.
    pub fn get(&mut self, kind: ObjectKind, name: &str) -> Option<Arc<ObjectData>> {
        let key = (kind, name.to_owned());
        if let Some(found) = self.decoded.get(&key) {
            return Some(Arc::clone(found));
        }
        let found = Arc::new(self.decode(kind, name)?);
        self.decoded.insert(key, Arc::clone(&found));
        Some(found)
    }

    fn decode(&self, kind: ObjectKind, name: &str) -> Option<ObjectData> {
        let bytes = |map: Option<BTreeMap<String, ByteString>>| {
            map.into_iter().flatten().map(|(key, value)| (key, value.0)).collect()
        };
        Some(match kind {
            ObjectKind::ConfigMap => {
                let map: ConfigMap = self.cache.get(CONFIG_MAPS, self.namespace, name)?;
                let texts = map.data.into_iter().flatten();
                ObjectData {
                    data: texts.map(|(key, text)| (key, text.into_bytes())).collect(),
                    binary_data: bytes(map.binary_data),
                }
            }
            ObjectKind::Secret => {
                let secret: Secret = self.cache.get(SECRETS, self.namespace, name)?;
                ObjectData { data: bytes(secret.data), binary_data: BTreeMap::new() }
            }
        })
    }
}
