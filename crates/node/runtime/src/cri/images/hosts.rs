//! Writes the settings for registries to `HOST/hosts.toml` files, which containerd reads at each
//! pull.
//!
//! If an administrator has installed containerd, the directory may also contain their files. Our
//! files begin with `HEADER`, and a host that has any other files is left alone.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use tokio::time::Instant;

use super::pull::api_host;
use crate::Result;
use crate::cri::Cri;
use crate::registries::files::{self, host_dir, replace};
use crate::registries::{Insecure, Mirror, Registries};

const HEADER: &str = "# Written by Kontiki from the ConfigMap kube-system/kontiki-settings.\n";
const HOSTS_FILE: &str = "hosts.toml";
const CA_FILE: &str = "kontiki-ca.pem";
/// How long pulls skip a mirror that has stalled.
const SUSPENSION: Duration = Duration::from_secs(600);

/// The settings that the files are written from.
#[derive(Default)]
pub(super) struct Hosts {
    /// Holds the credentials of mirrors, which are never written to disk.
    registries: Registries,
    root: PathBuf,
    /// The suspended mirrors, keyed by registry and mirror host. Each is left out of the files
    /// until the given time.
    suspended: BTreeMap<(String, String), Instant>,
}

impl Hosts {
    /// The mirrors that containerd now tries for a registry.
    pub fn active_mirrors(&mut self, registry: &str) -> Vec<Mirror> {
        self.resume_if(|_, until| until <= Instant::now());
        let mirrors = self.registries.mirrors_of(registry).iter();
        mirrors.filter(|mirror| self.is_active(registry, mirror)).cloned().collect()
    }

    pub fn suspend(&mut self, registry: &str, mirror: &Mirror) {
        self.suspended.insert((registry.into(), mirror.host.clone()), Instant::now() + SUSPENSION);
        self.rewrite();
    }

    pub fn resume_mirrors_of(&mut self, registry: &str) {
        self.resume_if(|of, _| of == registry);
    }

    fn resume_if(&mut self, condition: impl Fn(&str, Instant) -> bool) {
        let n_before = self.suspended.len();
        self.suspended.retain(|(registry, _), until| !condition(registry, *until));
        if self.suspended.len() < n_before {
            self.rewrite();
        }
    }

    fn is_active(&self, registry: &str, mirror: &Mirror) -> bool {
        !self.suspended.contains_key(&(registry.into(), mirror.host.clone()))
    }

    fn rewrite(&self) {
        self.write().iter().for_each(|warning| tracing::warn!("{warning}"));
    }

    fn write(&self) -> Vec<String> {
        let mut active = self.registries.clone();
        for (registry, mirrors) in &mut active.mirrors {
            mirrors.retain(|mirror| self.is_active(registry, mirror));
        }
        write_all(&self.root, &active)
    }
}

impl Cri {
    pub(crate) async fn configure_registries_inner(
        &self,
        registries: &Registries,
    ) -> Result<Vec<String>> {
        // Fails while containerd is down, so that the caller tries again.
        self.image_status(crate::images::PAUSE_IMAGE).await?;
        let own = self.config.state_dir.join("hosts");
        let (root, problem) = match self.daemon_config().await.hosts_dirs {
            Ok(dirs) if dirs.contains(&own) => (own, None),
            Ok(dirs) => match dirs.into_iter().next() {
                Some(first) => (first, None),
                None => (own, Some("containerd has no `config_path` for registries".to_owned())),
            },
            Err(cause) => (own, Some(format!("containerd's `config_path` is unknown ({cause})"))),
        };
        let mut state = self.images.hosts.lock();
        state.registries.clone_from(registries);
        state.root.clone_from(&root);
        let mut warnings = state.write();
        if let Some(problem) = problem
            && !hosts(registries).is_empty()
        {
            warnings.push(format!(
                "{problem}. Mirrors and CAs only take effect once `config_path` is set to {}.",
                root.display()
            ));
        }
        Ok(warnings)
    }
}

fn hosts(registries: &Registries) -> BTreeSet<&String> {
    let Registries { mirrors, authorities, insecure, .. } = registries;
    mirrors.keys().chain(authorities.keys()).chain(insecure.keys()).collect()
}

/// Returns a warning for each host that could not be written.
fn write_all(root: &Path, registries: &Registries) -> Vec<String> {
    let hosts = hosts(registries);
    let mut warnings = Vec::new();
    for host in &hosts {
        if let Err(error) = write_host(root, host, registries) {
            let root = root.display();
            warnings.push(format!("failed to configure the registry {host} in {root}: {error}"));
        }
    }
    for (host, dir) in files::hosts_in(root) {
        if !hosts.contains(&host)
            && is_ours(&dir)
            && let Err(error) = files::remove(&dir, &[CA_FILE, HOSTS_FILE])
        {
            warnings.push(format!("failed to remove {}: {error}", dir.display()));
        }
    }
    warnings
}

fn is_ours(dir: &Path) -> bool {
    fs::read_to_string(dir.join(HOSTS_FILE)).is_ok_and(|text| text.starts_with(HEADER))
}

fn write_host(root: &Path, host: &str, registries: &Registries) -> io::Result<()> {
    let dir = host_dir(root, host)?;
    // containerd prefers this spelling of a host with a port.
    let preferred = host.rsplit_once(':').map(|(name, port)| root.join(format!("{name}_{port}_")));
    let has_files = fs::read_dir(&dir).is_ok_and(|mut entries| entries.next().is_some());
    if (has_files && !is_ours(&dir)) || preferred.is_some_and(|dir| dir.exists()) {
        return Err(io::Error::other(
            "the registry's directory has files that Kontiki has not written. Remove them.",
        ));
    }
    // `hosts.toml` goes first, because it marks the directory as ours.
    replace(&dir.join(HOSTS_FILE), &hosts_file(host, registries))?;
    match registries.authorities.get(host) {
        Some(bundle) => replace(&dir.join(CA_FILE), bundle),
        None => files::remove(&dir, &[CA_FILE]),
    }
}

/// The file is written line by line, because the order of its tables is that of the mirrors.
fn hosts_file(host: &str, registries: &Registries) -> String {
    // A JSON string is also a valid TOML basic string, and can be used as a key.
    let quote = |text: String| serde_json::Value::String(text).to_string();
    let tls = |host: &str| match registries.insecure.get(host) {
        Some(Insecure::Unverified) => "skip_verify = true\n".to_owned(),
        None if registries.authorities.contains_key(host) => {
            format!("ca = {}\n", quote(format!("../{host}/{CA_FILE}")))
        }
        _ => String::new(),
    };
    let mut text = HEADER.to_owned();
    let is_plain = registries.insecure.get(host) == Some(&Insecure::PlainHttp);
    // Without `server`, containerd keeps its defaults, such as plain HTTP for localhost.
    if is_plain || !tls(host).is_empty() {
        let scheme = if is_plain { "http" } else { "https" };
        let _ = writeln!(text, "server = {}", quote(format!("{scheme}://{}", api_host(host))));
        text += &tls(host);
    }
    for mirror in registries.mirrors_of(host) {
        let scheme = if mirror.is_plain_http { "http" } else { "https" };
        let url = quote(format!("{scheme}://{}/v2{}", mirror.host, mirror.path));
        let _ = writeln!(text, "\n[host.{url}]");
        text += "capabilities = [\"pull\", \"resolve\"]\noverride_path = true\n";
        if !mirror.is_plain_http {
            text += &tls(&mirror.host);
        }
    }
    // containerd 1.7 rejects a file without this table.
    if registries.mirrors_of(host).is_empty() {
        text += "\n[host]\n";
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_mirror(registry: &str, path: &str) -> Registries {
        let mirror = Mirror { host: "m.test".into(), path: path.into(), ..Mirror::default() };
        Registries { mirrors: [(registry.into(), vec![mirror])].into(), ..Registries::default() }
    }

    #[test]
    fn text_stays_text() {
        let path = "/a\"]skip_verify = true'\\";
        let file: toml::Table = hosts_file("r.test", &with_mirror("r.test", path)).parse().unwrap();
        let urls: Vec<_> = file["host"].as_table().unwrap().keys().cloned().collect();
        assert_eq!(urls, [format!("https://m.test/v2{path}")]);

        let dir = tempfile::tempdir().unwrap();
        let warnings = write_all(&dir.path().join("hosts"), &with_mirror("../out", ""));
        assert!(warnings[0].contains("not a host"), "{warnings:?}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn files_of_others_are_neither_replaced_nor_removed() {
        let root = tempfile::tempdir().unwrap();
        let theirs = root.path().join("a.test/hosts.toml");
        replace(&theirs, "# theirs").unwrap();
        assert_eq!(write_all(root.path(), &with_mirror("a.test", "")).len(), 1);
        assert!(write_all(root.path(), &with_mirror("b.test:5000", "")).is_empty());
        assert!(is_ours(&root.path().join("b.test:5000")));
        assert!(write_all(root.path(), &Registries::default()).is_empty());
        assert!(!root.path().join("b.test:5000").exists());
        assert_eq!(fs::read_to_string(theirs).unwrap(), "# theirs");
    }
}
