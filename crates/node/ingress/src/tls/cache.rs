//! Keeps the TLS configurations that are built from CA bundles, while they are in use and their
//! inputs stay the same.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use kontiki_routes::Table;
use parking_lot::Mutex;
use rustls::sign::CertifiedKey;

/// The objects that a configuration's settings refer to.
pub struct Inputs {
    bundles: Vec<Arc<str>>,
    pub client_key: Option<Arc<CertifiedKey>>,
}

impl Inputs {
    /// `None` if one of the bundles is missing.
    pub fn new(table: &Table, bundles: &[String]) -> Option<Self> {
        let bundles = bundles.iter().map(|name| table.ca_bundle(name).cloned());
        Some(Self { bundles: bundles.collect::<Option<_>>()?, client_key: None })
    }

    /// The certificates of all bundles.
    pub fn pem(&self) -> String {
        self.bundles.join("\n").replace('\u{feff}', "")
    }

    fn is_same(&self, other: &Self) -> bool {
        let key = |inputs: &Self| inputs.client_key.as_ref().map(Arc::as_ptr);
        self.bundles == other.bundles && key(self) == key(other)
    }
}

pub struct Cache<K, V>(Mutex<HashMap<K, Entry<V>>>);

struct Entry<V> {
    inputs: Inputs,
    /// `None` if the configuration could not be built.
    value: Option<V>,
    is_used: bool,
}

impl<K, V> Default for Cache<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Clone + Eq + Hash, V: Clone> Cache<K, V> {
    pub fn get_or_build(
        &self,
        settings: &K,
        inputs: Inputs,
        build: impl FnOnce(&Inputs) -> Option<V>,
    ) -> Option<V> {
        if let Some(entry) = self.0.lock().get_mut(settings)
            && entry.inputs.is_same(&inputs)
        {
            entry.is_used = true;
            return entry.value.clone();
        }
        let value = build(&inputs);
        let entry = Entry { inputs, value: value.clone(), is_used: true };
        self.0.lock().insert(settings.clone(), entry);
        value
    }

    /// Removes the failures, and the entries that have not been used since the last call.
    pub fn remove_unused(&self) {
        self.0.lock().retain(|_, it| std::mem::take(&mut it.is_used) && it.value.is_some());
    }
}
