//! The cluster's key for the backups of volumes and images. The password of each backup repository
//! is derived from this key.
//!
//! The key is stored in a Secret, so it is encrypted at rest and included in snapshots of the
//! cluster. A key that was created after the newest snapshot would be lost with the cluster. So the
//! backup destination also gets a copy of the key, encrypted to `backup.recipients`.

use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use k8s_openapi::api::core::v1::Secret;
use kontiki_backup_store::{Store, is_not_found};
use kontiki_base::resources::SECRETS;
use kontiki_base::retry::Policy;
use kontiki_image_store::Destination;
use kontiki_pki::random_hex;
use kontiki_volume_backup::{Password, StoredFiles};
use serde_json::{Value, json};

use super::VolumeBackups;
use crate::policy::VolumePolicy;

const NAMESPACE: &str = "kube-system";
const NAME: &str = "kontiki-volume-backups";
/// Limits the attempts to write the key's copy and read it back unchanged. Backups that start at
/// the same time overwrite each other's copy, and each encryption gives different bytes. The limit
/// must therefore exceed the number of such backups.
const COPY_POLICY: Policy = Policy::attempts(32);

pub(super) struct Key {
    /// The name of the directory that holds the repositories. It lets clusters share a destination.
    id: String,
    secret: String,
}

impl Key {
    /// The directory of the repositories, with a slash at its end.
    pub(super) fn prefix(&self) -> String {
        format!("volumes/{}/", self.id)
    }

    /// The files and the password of a claim's repository.
    pub(super) fn repository(
        &self,
        policy: &VolumePolicy,
        namespace: &str,
        name: &str,
    ) -> (StoredFiles, Password) {
        let path = format!("{}{namespace}/{name}", self.prefix());
        let password = Password::derive(&self.secret, &path);
        let store = policy.store.clone();
        (StoredFiles { store, path }, password)
    }

    pub(super) fn into_destination(self, store: Arc<Store>) -> Destination {
        Destination { store, key_id: self.id, secret: self.secret }
    }

    /// Writes an encrypted copy of the key to the destination, and reads it back. The copy is
    /// always rewritten, because a replica cannot decrypt an existing copy to check it.
    pub(super) async fn store_copy(&self, policy: &VolumePolicy) -> Result<()> {
        let plain = Bytes::from(self.manifest().to_string());
        let mut encrypted = Vec::new();
        (policy.recipients).write(std::iter::once(Ok(plain)), &mut encrypted)?;
        let name = format!("{}key.age", self.prefix());
        let encrypted = Bytes::from(encrypted);
        let mut attempts = COPY_POLICY.start();
        while attempts.next().await {
            policy.store.put_bytes(&name, encrypted.clone()).await?;
            match policy.store.read(&name).await {
                Ok(stored) if stored == encrypted => return Ok(()),
                Err(error) if !is_not_found(&error) => return Err(error),
                _ => {}
            }
        }
        bail!(
            "the destination accepted {}, but did not store it intact",
            policy.store.location(&name)
        )
    }

    fn manifest(&self) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Secret", "immutable": true,
            "metadata": {"namespace": NAMESPACE, "name": NAME},
            "stringData": {"id": self.id, "key": self.secret},
        })
    }
}

impl VolumeBackups {
    pub(super) fn has_key(&self) -> bool {
        self.consensus.store().snapshot().find(SECRETS, NAMESPACE, NAME).is_some()
    }

    /// The key, which is generated if the cluster has none.
    pub(super) async fn key(&self) -> Result<Key> {
        let find = || (self.consensus.store().snapshot()).find(SECRETS, NAMESPACE, NAME);
        let unusable = || format!("cannot use the Secret {NAMESPACE}/{NAME}");
        if find().is_none() {
            let id = random_hex(6);
            let secret = random_hex(32);
            let manifest = Key { id, secret }.manifest();
            let created = self.api.create_if_absent(SECRETS, NAMESPACE, manifest).await;
            created.with_context(unusable)?;
            // Another replica may have created the key first.
            self.consensus.read_barrier().await?;
        }
        let stored = find().with_context(unusable)?.typed::<Secret>()?;
        let field = |name: &str| {
            let value = stored.data.as_ref().and_then(|data| data.get(name));
            let text = value.map_or("".into(), |it| String::from_utf8_lossy(&it.0));
            let text = text.trim();
            ensure!(
                !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit()),
                "{}: `{name}` must be hexadecimal",
                unusable()
            );
            Ok(text.to_owned())
        };
        Ok(Key { id: field("id")?, secret: field("key")? })
    }
}
