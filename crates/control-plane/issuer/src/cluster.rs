//! The issuer's access to the cluster: reads, writes and events.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kontiki_base::clock::SharedClock;
use kontiki_base::resources::{CONFIG_MAPS, SECRETS};
use kontiki_base::retry::{Policy, retry};
use kontiki_kinds::core::{config_map, secret};
use kontiki_registry::{Component, Ownership};
use kontiki_replication::{Lane, ReplicatedStore};
use kontiki_state::{Key, Object, OpResult, Proposal, Snapshot};
use serde_json::{Value, json};

use crate::{Context, Error, SYSTEM_NAMESPACE};

/// The attempts to change one of the issuer's ConfigMaps.
const EDIT_ATTEMPTS: Policy = Policy::attempts(3);

pub type Data = BTreeMap<String, String>;

/// The access to the cluster that the leader gives to the issuer.
pub struct Cluster {
    /// The store, fenced to the term in which this replica leads.
    pub backend: Arc<dyn ReplicatedStore>,
    pub clock: SharedClock,
    /// Returns the write path for one write.
    pub writer: Box<dyn Fn(&Snapshot) -> Component + Send + Sync>,
    pub record: Box<dyn Fn(Event) + Send + Sync>,
}

/// An event of an Ingress or a Gateway.
pub struct Event {
    pub involved: Arc<Object>,
    pub is_warning: bool,
    pub reason: &'static str,
    pub message: String,
}

impl Cluster {
    pub(crate) fn snapshot(&self) -> Snapshot {
        self.backend.store().snapshot()
    }

    /// Creates a Secret or a ConfigMap, or replaces `stored` if that is still the current revision.
    pub(crate) async fn write(
        &self,
        key: &Key,
        stored: Option<&Object>,
        object: Value,
    ) -> Result<(), Error> {
        let kind = if key.resource == *SECRETS { &secret::KIND } else { &config_map::KIND };
        let failed = |cause: String| Error::Write {
            object: format!("{} {}/{}", kind.kind(), key.namespace, key.name),
            cause,
        };
        let mut writer = (self.writer)(&self.snapshot()).with_quota(self.backend.store().quota());
        let written = match stored {
            Some(stored) => writer.update(kind, stored, object, None).await,
            None => writer.create(kind, object, Ownership::AllFields).await,
        };
        let mut ops = written.map_err(|status| failed(status.message))?;
        match (ops.is_empty(), stored) {
            (true, Some(_)) => return Ok(()),
            (true, None) => return Err(failed("the namespace is not active".to_owned())),
            (false, _) => ops.append(&mut writer.charges),
        }
        let proposal = Proposal::transaction(ops);
        let proposed = self.backend.propose(proposal, Lane::User).await;
        if proposed.map_err(|error| failed(error.to_string()))?.iter().all(OpResult::is_done) {
            Ok(())
        } else {
            Err(failed("another request changed the object at the same time".to_owned()))
        }
    }
}

impl Context {
    /// Changes one of the issuer's ConfigMaps. `edit` may be called more than once.
    pub(crate) async fn edit_config_map(
        &self,
        name: &str,
        edit: impl Fn(&mut Data),
    ) -> Result<(), Error> {
        let _guard = self.own_objects.lock().await;
        let key = Key::new(CONFIG_MAPS, SYSTEM_NAMESPACE, name);
        let attempt = || async {
            let snapshot = self.cluster.snapshot();
            let stored = snapshot.get(&key);
            let old = config_map_data(&snapshot, name);
            let mut new = old.clone();
            edit(&mut new);
            if new == old {
                return Ok(());
            }
            let mut object = object_or_new(&key, stored.as_deref());
            object["data"] = json!(new);
            self.cluster.write(&key, stored.as_deref(), object).await
        };
        retry(EDIT_ATTEMPTS, |_| true, attempt).await
    }

    /// The data of one of the issuer's Secrets, which is created with `generate` if it is missing.
    pub(crate) async fn own_secret(
        &self,
        name: &str,
        generate: impl FnOnce() -> Result<Data, Error>,
    ) -> Result<Data, Error> {
        let _guard = self.own_objects.lock().await;
        let key = Key::new(SECRETS, SYSTEM_NAMESPACE, name);
        if let Some(stored) = self.cluster.snapshot().get(&key) {
            return Ok(secret_data(&stored));
        }
        let data = generate()?;
        let mut object = object_or_new(&key, None);
        for (name, text) in &data {
            object["data"][name] = json!(ByteString(text.clone().into_bytes()));
        }
        self.cluster.write(&key, None, object).await?;
        Ok(data)
    }
}

pub fn object_or_new(key: &Key, stored: Option<&Object>) -> Value {
    let new = || json!({"metadata": {"namespace": key.namespace, "name": key.name}});
    stored.map_or_else(new, Object::value)
}

/// The data of one of the issuer's ConfigMaps, which is empty if it does not exist.
pub fn config_map_data(snapshot: &Snapshot, name: &str) -> Data {
    let stored = snapshot.find(CONFIG_MAPS, SYSTEM_NAMESPACE, name);
    stored.and_then(|it| it.typed::<ConfigMap>().ok()?.data.clone()).unwrap_or_default()
}

/// The data of a Secret as text, which is empty if the Secret cannot be decoded.
pub fn secret_data(secret: &Object) -> Data {
    let secret = secret.typed::<Secret>().unwrap_or_default();
    let entries = secret.data.iter().flatten();
    entries.map(|(name, data)| (name.clone(), String::from_utf8_lossy(&data.0).into())).collect()
}
