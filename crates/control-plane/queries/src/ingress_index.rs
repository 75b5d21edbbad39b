//! An index from Secrets and Services to the Ingresses that refer to them. It avoids reading all
//! Ingresses for each lookup.

use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use kontiki_base::multimap::MultiMap;
use kontiki_base::resources::{INGRESSES, SECRETS, SERVICES};
use kontiki_routes::ingress;
use kontiki_state::{Collection, Difference, Key, Object, Snapshot};

#[derive(Default)]
pub struct IngressIndex {
    seen: Collection,
    users: MultiMap<Key, Key>,
}

impl IngressIndex {
    /// Updates the index. Returns the old and the new state of each Ingress that has changed since
    /// the last call.
    pub fn update(&mut self, snapshot: &Snapshot) -> Vec<Arc<Object>> {
        let current = snapshot.collection(INGRESSES);
        let mut changed = Vec::new();
        for Difference { old, new } in self.seen.diff(&current) {
            if let Some(old) = old {
                for key in Self::references(old) {
                    self.users.remove(&key, &old.key);
                }
            }
            if let Some(new) = new {
                for key in Self::references(new) {
                    self.users.insert(key, new.key.clone());
                }
            }
            changed.extend(old.into_iter().chain(new).cloned());
        }
        self.seen = current;
        changed
    }

    /// Returns the Ingresses, of any class, that refer to the Secret or Service `key`.
    pub fn users<'a>(&'a self, key: &Key) -> impl Iterator<Item = &'a Key> + use<'a> {
        self.users.get(key)
    }

    /// The Secrets and Services that an Ingress names. The list is empty if the Ingress cannot be
    /// decoded.
    pub fn references(object: &Object) -> Vec<Key> {
        let Ok(parsed) = object.typed::<Ingress>() else {
            return Vec::new();
        };
        let key =
            |resource, name: &str| Key::new(resource, Arc::clone(&object.key.namespace), name);
        let certificates = ingress::certificates(&parsed).into_iter().map(|(name, _)| name);
        let secrets = certificates.chain(ingress::auth_secret(&parsed)).map(|it| key(SECRETS, it));
        secrets.chain(ingress::services(&parsed).map(|name| key(SERVICES, &name))).collect()
    }
}
