//! Applies the cluster's registry settings to Docker. The engine reads its own settings only when
//! it starts, so each setting needs another way:
//!
//! - CA certificates go into `certs.d`, which the engine reads at each pull.
//! - An image is pulled from a mirror under the mirror's name, and then tagged.
//! - Only `daemon.json` can make a registry insecure, so a missing entry there is reported.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Weak};

use bollard::models::RegistryServiceConfig;
use ipnet::IpNet;
use parking_lot::Mutex;

use super::{CALL_TIMEOUT, Docker};
use crate::images::name::Name;
use crate::images::store::ImageStore as _;
use crate::registries::{Mirror, Registries, files};
use crate::{Credentials, Error, Image, Result, Runtime as _};

const CERTS_DIR: &str = "/etc/docker/certs.d";

#[derive(Default)]
pub(super) struct RegistryState {
    settings: Mutex<Registries>,
    /// By a mirror's name for an image. One pull must not remove that name before another has
    /// looked it up.
    locks: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

impl RegistryState {
    /// The mirrors of an image, each with its name for the image.
    fn mirrors(&self, name: &Name<'_>) -> Vec<(String, Mirror)> {
        let named = |mirror: &Mirror| {
            let repository = format!("{}{}/{}", mirror.host, mirror.path, name.path);
            (name.in_repository(&repository), mirror.clone())
        };
        self.settings.lock().mirrors_of(name.registry).iter().map(named).collect()
    }

    pub(super) fn lock_of(&self, reference: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.locks.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(reference).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(reference.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

impl Docker {
    pub(super) async fn configure_registries_inner(
        &self,
        registries: &Registries,
    ) -> Result<Vec<String>> {
        self.registries.settings.lock().clone_from(registries);
        let mut warnings = write_authorities(Path::new(CERTS_DIR), registries);
        let plain = registries.mirrors.values().flatten().filter(|mirror| mirror.is_plain_http);
        let insecure: BTreeSet<&String> =
            plain.map(|mirror| &mirror.host).chain(registries.insecure.keys()).collect();
        if !insecure.is_empty() {
            let info = self.client(CALL_TIMEOUT).await?.info().await?;
            let config = info.registry_config.unwrap_or_default();
            let missing = insecure.into_iter().filter(|host| !is_insecure(&config, host));
            warnings.extend(missing.map(|host| {
                format!(
                    "Docker only allows verified TLS for {host}. Add the host to \
                     `insecure-registries` in /etc/docker/daemon.json, and reload Docker."
                )
            }));
        }
        Ok(warnings)
    }

    /// Docker cannot give an image a name with a digest, so such an image from a mirror is only
    /// found under the mirror's name.
    pub(super) async fn find_image(&self, reference: &str) -> Result<Option<Image>> {
        let name = Name::parse(reference);
        let mut found = self.image_inner(reference).await?;
        for (mirrored, _) in self.registries.mirrors(&name) {
            if found.is_none() && name.digest.is_some() {
                found = self.image_inner(&mirrored).await?;
            }
        }
        Ok(found.filter(|image| {
            !self.journal.as_ref().is_some_and(|it| it.is_suspect(reference, image))
        }))
    }

    pub(super) async fn pull_with_mirrors(
        &self,
        reference: &str,
        credentials: Option<&Credentials>,
    ) -> Result<Image> {
        let name = Name::parse(reference);
        let mut failures = String::new();
        for (mirrored, mirror) in self.registries.mirrors(&name) {
            match self.pull_from_mirror(&name, &mirrored, &mirror).await {
                Ok(image) => return Ok(image),
                Err(error) => {
                    tracing::warn!(%error, reference, mirror = mirror.host, "a mirror failed");
                    failures.extend(["; mirror ", &mirror.host, ": ", &error.to_string()]);
                }
            }
        }
        self.pull_inner(reference, credentials).await.map_err(|error| match error {
            Error::Refused(message) => Error::Refused(message + &failures),
            Error::NotFound(message) => Error::NotFound(message + &failures),
            other => other,
        })
    }

    async fn pull_from_mirror(
        &self,
        name: &Name<'_>,
        mirrored: &str,
        mirror: &Mirror,
    ) -> Result<Image> {
        let _guard = self.registries.lock_of(mirrored).lock_owned().await;
        let was_here = self.image_inner(mirrored).await?.is_some();
        let image = self.pull_inner(mirrored, mirror.credentials.as_ref()).await?;
        if name.digest.is_some() {
            return Ok(image);
        }
        self.tag(&image.id, &name.full()).await?;
        if !was_here {
            // A second tag would keep the image from being garbage collected.
            self.remove_image(mirrored).await?;
        }
        let tagged = self.image_inner(&image.id).await?;
        tagged.ok_or_else(|| {
            Error::NotFound(format!(
                "Docker reported a successful pull, but does not have {mirrored}"
            ))
        })
    }
}

/// Returns a warning for each file that could not be written or removed.
fn write_authorities(root: &Path, registries: &Registries) -> Vec<String> {
    let file = format!("kontiki-{}.crt", registries.owner);
    let written = registries.authorities.iter().map(|(host, bundle)| {
        let dir = files::host_dir(root, host);
        (host.clone(), dir.and_then(|dir| files::replace(&dir.join(&file), bundle)))
    });
    let removed = files::hosts_in(root)
        .into_iter()
        .filter(|(host, _)| !registries.authorities.contains_key(host))
        .map(|(host, dir)| (host, files::remove(&dir, &[&file])));
    let warning = |(host, result): (String, std::io::Result<()>)| {
        let error = result.err()?;
        let root = root.display();
        Some(format!("failed to update the CA certificates of {host} in {root}: {error}"))
    };
    written.chain(removed).filter_map(warning).collect()
}

/// Names are not resolved, so one whose address is in an insecure range counts as secure.
fn is_insecure(config: &RegistryServiceConfig, host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, _port)) if !host.ends_with(']') => name,
        _ => host,
    };
    let address = name.trim_matches(['[', ']']).parse::<IpAddr>();
    let covers = |range: &String| matches!((range.parse::<IpNet>(), &address), (Ok(range), Ok(it)) if range.contains(it));
    let index = config.index_configs.as_ref().and_then(|all| all.get(host));
    name == "localhost"
        || index.is_some_and(|index| index.secure == Some(false))
        || config.insecure_registry_cidrs.iter().flatten().any(covers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_removes_only_its_own_authorities() {
        let root = tempfile::tempdir().unwrap();
        let write = |owner: &str, hosts: &[&str]| {
            let authorities = hosts.iter().map(|host| ((*host).into(), "PEM".into())).collect();
            let registries =
                Registries { owner: owner.into(), authorities, ..Registries::default() };
            assert_eq!(write_authorities(root.path(), &registries), [""; 0]);
        };
        write("a", &["one.test:5000", "two.test"]);
        write("b", &["one.test:5000"]);
        write("a", &[]);
        assert!(root.path().join("one.test:5000/kontiki-b.crt").exists());
        assert!(!root.path().join("one.test:5000/kontiki-a.crt").exists());
        assert!(!root.path().join("two.test").exists());
    }

    #[test]
    fn insecure_hosts_are_those_that_the_engine_lists() {
        let config = serde_json::from_value(serde_json::json!({
            "InsecureRegistryCIDRs": ["127.0.0.0/8", "::1/128"],
            "IndexConfigs": {"nas:5000": {"Secure": false}, "docker.io": {"Secure": true}},
        }))
        .unwrap();
        for host in ["nas:5000", "127.0.0.1:5000", "[::1]:5000", "[::1]", "localhost:1"] {
            assert!(is_insecure(&config, host), "{host}");
        }
        for host in ["nas", "docker.io", "192.0.2.1:5000"] {
            assert!(!is_insecure(&config, host), "{host}");
        }
    }
}
