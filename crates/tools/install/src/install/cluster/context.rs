//! Saves the cluster as a context in the user's kubeconfig. A cluster is recognized by its CA, and
//! the entries of other clusters are never changed.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_client::grpc::SERVER_NAME;
use kontiki_client::json::{items, text};
use kontiki_client::kubeconfig::shared::entry_of;
use kontiki_config::ServerConfig;
use kontiki_io::files;
use kontiki_pki::elliptic;
use serde_json::{Value, json};

use super::user_files;
use crate::install::protocol::Credentials;
use crate::{access, kubeconfig};

/// The longest name that notifications accept for a cluster.
const MAX_NAME_CHARS: usize = 63;
const USER_SUFFIX: &str = "-admin";
/// The extension of a cluster entry that lists the endpoints of its replicas.
const REPLICAS_EXTENSION: &str = "kontiki.io/replicas";

/// Where this computer reaches the API.
pub struct Server {
    /// A `host:port`.
    pub endpoint: String,
    /// Whether the replicas' certificates contain the host.
    pub is_certified: bool,
    /// The endpoints to which Kontiki's commands fail over.
    pub replicas: Vec<String>,
}

/// The user's kubeconfig.
pub struct Contexts {
    /// The file that is changed. Its entries hide those of the other files in `KUBECONFIG`.
    pub file: PathBuf,
    /// The entries of all files.
    merged: Value,
}

impl Contexts {
    pub fn read() -> Result<Self> {
        let listed = std::env::var_os("KUBECONFIG").unwrap_or_default();
        let mut paths = Vec::from_iter(std::env::split_paths(&listed));
        paths.retain(|path| !path.as_os_str().is_empty());
        if paths.is_empty() {
            paths.push(files::default_kubectl_config());
        }
        let mut configs = Vec::new();
        for path in paths.iter().filter(|path| path.exists()) {
            let config = kubeconfig::read(path)?;
            ensure!(
                config.is_object() || config.is_null(),
                "{} is not a kubeconfig",
                path.display()
            );
            configs.push(config);
        }
        let mut merged = json!({});
        for list in ["clusters", "contexts", "users"] {
            merged[list] = configs.iter().flat_map(|it| items(&it[list])).cloned().collect();
        }
        Ok(Self { file: paths.swap_remove(0), merged })
    }

    /// Chooses the name of the context. `authorities` are the digests of the cluster's CAs, of
    /// which a new cluster has none.
    pub fn choose_name(
        &self,
        wanted: Option<&str>,
        machine: &str,
        authorities: &[String],
    ) -> Result<String> {
        let is_own = |name: &str| self.is_own(name, authorities);
        let Some(name) = wanted else {
            let mut names = items(&self.merged["contexts"]).iter().map(|it| text(&it["name"]));
            let short_name = machine.split('.').next().unwrap_or(machine);
            let existing = names.find(|name| is_own(name)).map(str::to_owned);
            return Ok(existing.unwrap_or_else(|| self.free_name("contexts", short_name)));
        };
        ensure!(
            entry_of(&self.merged, "contexts", name).is_null() || is_own(name),
            "your context {name} belongs to another cluster or user. To add machines to that \
             cluster, name one of its replicas first. Otherwise choose another --name, or run \
             `kubectl config delete-context {name}`."
        );
        Ok(name.to_owned())
    }

    /// Adds or refreshes the context, and makes it the current one.
    pub fn save(&self, name: &str, server: &Server, credentials: &Credentials) -> Result<()> {
        let replicas_own = access::kubeconfig(&ServerConfig::default());
        let add = |config: &mut Value| self.add(config, name, server, credentials);
        kubeconfig::edit(&self.file, &replicas_own, add)?.with_context(|| {
            format!("{} belongs to a replica. Set KUBECONFIG to another file.", self.file.display())
        })?;
        user_files::give_to_user(&self.file);
        Ok(())
    }

    /// Whether this is an administrator's context for the cluster with one of these CAs.
    fn is_own(&self, name: &str, authorities: &[String]) -> bool {
        let context = &entry_of(&self.merged, "contexts", name)["context"];
        let cluster = &entry_of(&self.merged, "clusters", text(&context["cluster"]))["cluster"];
        let ca_pem = STANDARD.decode(text(&cluster["certificate-authority-data"]));
        let digests = access::digests(&String::from_utf8_lossy(&ca_pem.unwrap_or_default()));
        let is_of_other_cluster = |other: &Value| {
            let other = &other["context"];
            other["user"] == context["user"] && other["cluster"] != context["cluster"]
        };
        digests.iter().any(|it| authorities.contains(it))
            && text(&context["user"]).contains(USER_SUFFIX)
            && !items(&self.merged["contexts"]).iter().any(is_of_other_cluster)
    }

    /// Returns `name`, with a number if the list has such an entry.
    fn free_name(&self, list: &str, name: &str) -> String {
        let mut candidate = name.to_owned();
        let mut number = 1;
        while !entry_of(&self.merged, list, &candidate).is_null() {
            number += 1;
            candidate = format!("{name}-{number}");
        }
        candidate
    }

    fn add(&self, config: &mut Value, name: &str, server: &Server, credentials: &Credentials) {
        // An existing context is kept, because the user may have set a namespace in it.
        let mut context = entry_of(&self.merged, "contexts", name)["context"].clone();
        if context.is_null() {
            let user = self.free_name("users", &format!("{name}{USER_SUFFIX}"));
            context = json!({"cluster": self.free_name("clusters", name), "user": user});
        }
        let mut extensions = credentials.extensions.clone();
        extensions.retain(|it| it["name"] != REPLICAS_EXTENSION);
        let replicas = json!({"endpoints": server.replicas});
        extensions.push(json!({"name": REPLICAS_EXTENSION, "extension": replicas}));
        let mut cluster = json!({
            "server": format!("https://{}", server.endpoint),
            "certificate-authority-data": STANDARD.encode(&credentials.ca_pem),
            "extensions": extensions,
        });
        if !server.is_certified {
            cluster["tls-server-name"] = SERVER_NAME.into();
        }
        let before = &entry_of(&self.merged, "clusters", text(&context["cluster"]))["cluster"];
        if let Some(proxy) = before.get("proxy-url") {
            cluster["proxy-url"] = proxy.clone();
        }
        let user = json!({
            "client-certificate-data": STANDARD.encode(&credentials.cert_pem),
            "client-key-data": STANDARD.encode(elliptic::for_kubeconfig(&credentials.key_pem)),
        });
        for (list, new) in [
            ("clusters", json!({"name": context["cluster"], "cluster": cluster})),
            ("users", json!({"name": context["user"], "user": user})),
            ("contexts", json!({"name": name, "context": context})),
        ] {
            let mut entries = items(&config[list]).to_vec();
            match entries.iter_mut().find(|it| it["name"] == new["name"]) {
                Some(entry) => *entry = new,
                None => entries.push(new),
            }
            config[list] = entries.into();
        }
        config["current-context"] = name.into();
    }
}

pub fn check_name(name: &str) -> Result<()> {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
    ensure!(
        name.starts_with(|it: char| it.is_ascii_alphanumeric())
            && name.chars().all(is_plain)
            && name.len() <= MAX_NAME_CHARS,
        "invalid --name {name:?}: expected up to {MAX_NAME_CHARS} letters, digits, dots, dashes \
         and underscores"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use kontiki_pki::{Authority, Subject};

    use super::*;

    /// Installs a cluster under a name, and returns the name of its context.
    fn install(config: &mut Value, wanted: Option<&str>, authority: &Authority) -> Result<String> {
        let contexts = Contexts { file: PathBuf::new(), merged: config.clone() };
        let name = contexts.choose_name(wanted, "m1.example.com", &[authority.digest()?])?;
        let pair = authority.issue(&Subject::admin())?;
        let ca_pem = authority.cert_pem().to_owned();
        let credentials = Credentials {
            ca_pem,
            cert_pem: pair.cert_pem,
            key_pem: pair.key_pem,
            extensions: Vec::new(),
        };
        let server =
            Server { endpoint: "m1:6443".into(), is_certified: true, replicas: Vec::new() };
        contexts.add(config, &name, &server, &credentials);
        Ok(name)
    }

    #[test]
    fn each_cluster_keeps_its_own_context() {
        let [one, other] = ["a", "b"].map(|name| Authority::generate(name).unwrap());
        let mut config = json!({});
        assert_eq!(install(&mut config, None, &one).unwrap(), "m1");
        config["contexts"][0]["context"]["namespace"] = "shop".into();
        let error = install(&mut config, Some("m1"), &other).unwrap_err().to_string();
        assert!(error.contains("belongs to another cluster"), "{error}");
        assert_eq!(install(&mut config, None, &other).unwrap(), "m1-2");
        assert_eq!(install(&mut config, None, &one).unwrap(), "m1");
        assert_eq!(items(&config["contexts"]).len(), 2);
        assert_eq!(config["contexts"][0]["context"]["namespace"], "shop");
        assert_eq!(config["current-context"], "m1");
    }

    #[test]
    fn entries_that_a_deleted_context_has_left_are_not_overwritten() {
        let [one, other] = ["a", "b"].map(|name| Authority::generate(name).unwrap());
        let mut config = json!({});
        install(&mut config, Some("prod"), &one).unwrap();
        config["contexts"] = json!([]);
        let before = config.clone();
        install(&mut config, Some("prod"), &other).unwrap();
        assert_eq!(config["clusters"][0], before["clusters"][0]);
        assert_eq!(config["users"][0], before["users"][0]);
        let expected = json!({"cluster": "prod-2", "user": "prod-admin-2"});
        assert_eq!(config["contexts"][0]["context"], expected);
    }
}
