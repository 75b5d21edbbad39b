//! `kontiki token ci`: writes a kubeconfig with which a pipeline may deploy to one namespace.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_apimachinery::meta::SYSTEM_NAMESPACE;
use kontiki_apimachinery::names::dns1123_label;
use kontiki_client::api::ApiClient;
use kontiki_client::config::ClientConfig;
use kontiki_client::https::Response;
use kontiki_client::json::{items, text};
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::kubeconfig::shared::entry_of;
use kontiki_io::{files, format, output};
use serde_json::{Value, json};

/// The shortest lifetime that the API gives a token.
const MIN_TTL_S: u32 = 600;
const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

#[derive(Debug, clap::Args)]
pub struct Flags {
    /// The namespace to which the pipeline deploys [default: that of the context]
    #[arg(short, long)]
    namespace: Option<String>,
    /// Name of the ServiceAccount
    #[arg(long, default_value = "deployer")]
    name: String,
    /// Write the kubeconfig to this file, which only you can read [default: standard output]
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
}

pub async fn run(
    flags: Flags,
    ttl_s: u32,
    kubeconfig: &KubeconfigArgs,
    admin: &ClientConfig,
) -> Result<()> {
    let Flags { namespace, name, to } = flags;
    let namespace = namespace.map_or_else(|| kubeconfig.namespace(), Ok)?;
    for (flag, value) in [("--namespace", &namespace), ("--name", &name)] {
        ensure!(
            dns1123_label(value).is_empty(),
            "invalid {flag} {value:?}: expected lower-case letters, digits and dashes"
        );
    }
    ensure!(
        namespace != SYSTEM_NAMESPACE,
        "whoever may edit {SYSTEM_NAMESPACE} controls the whole cluster. Choose another namespace."
    );
    ensure!(ttl_s >= MIN_TTL_S, "a pipeline's token must expire, and --ttl must be at least 10m");
    let sources = kubeconfig.files();
    if let Some(Ok(target)) = to.as_ref().map(|it| it.canonicalize()) {
        ensure!(
            !sources.iter().any(|it| it.canonicalize().is_ok_and(|it| it == target)),
            "{} is your own kubeconfig. Choose another file for --to.",
            target.display()
        );
    }
    let context = kubeconfig.context_name()?;
    let sources = sources.iter().map(|path| {
        let parsed = serde_saphyr::from_str(&files::read(path)?).map_err(files::yaml_error);
        parsed.with_context(|| format!("cannot use {}", path.display()))
    });
    let sources = sources.collect::<Result<Vec<Value>>>()?;
    let cluster = cluster_entry(&sources, &context, &admin.ca_pem);

    let client = ApiClient::new(admin)?;
    grant(&client, &namespace, &name).await?;
    let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{name}/token");
    let issued = post(&client, &path, &json!({"spec": {"expirationSeconds": ttl_s}})).await?;
    let status = &issued.json()?["status"];

    // The context keeps its name, so that a project that is pinned to it also deploys from CI.
    let user = format!("{context}-{name}");
    let config = format::to_yaml(&json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": context, "cluster": cluster}],
        "users": [{"name": user, "user": {"token": status["token"]}}],
        "contexts":
            [{"name": context, "context": {"cluster": context, "user": user, "namespace": namespace}}],
        "current-context": context,
    }))?;
    match &to {
        Some(file) => files::write_private(file, config.as_bytes())?,
        None => output::document(&config),
    }
    eprintln!(
        "The token may deploy to the namespace {namespace} of {context} until {}.",
        text(&status["expirationTimestamp"])
    );
    eprintln!("To revoke it, run `kubectl -n {namespace} delete serviceaccount {name}`.");
    Ok(())
}

/// The cluster of a context, without the settings that only work on this computer.
fn cluster_entry(kubeconfigs: &[Value], context: &str, ca_pem: &str) -> Value {
    let find = |list: &str, name: &str| {
        let mut entries = kubeconfigs.iter().map(|it| entry_of(it, list, name));
        entries.find(|it| !it.is_null()).unwrap_or(&Value::Null)
    };
    let own = &find("clusters", text(&find("contexts", context)["context"]["cluster"]))["cluster"];
    let mut cluster = json!({});
    for key in ["server", "tls-server-name", "extensions"] {
        if let Some(value) = own.get(key) {
            cluster[key] = value.clone();
        }
    }
    if !ca_pem.is_empty() {
        cluster["certificate-authority-data"] = STANDARD.encode(ca_pem).into();
    }
    cluster
}

/// Creates the namespace, the ServiceAccount and the RoleBinding, unless they exist.
async fn grant(client: &ApiClient, namespace: &str, name: &str) -> Result<()> {
    let named = |name: &str| json!({"metadata": {"name": name}});
    let accounts = format!("/api/v1/namespaces/{namespace}/serviceaccounts");
    // The administrator of one namespace may grant access to it, but may not create namespaces.
    let created = post(client, "/api/v1/namespaces", &named(namespace)).await?;
    if !matches!(created.code, 403 | 409) {
        created.check()?;
    }
    get_or_create(client, &accounts, &named(name)).await?;

    let role = json!({"apiGroup": RBAC_GROUP, "kind": "ClusterRole", "name": "edit"});
    let subject = json!({"kind": "ServiceAccount", "namespace": namespace, "name": name});
    let binding = json!({"metadata": {"name": name}, "roleRef": role, "subjects": [subject]});
    let bindings = format!("/apis/{RBAC_GROUP}/v1/namespaces/{namespace}/rolebindings");
    let found = get_or_create(client, &bindings, &binding).await?;
    ensure!(
        found["roleRef"] == role && items(&found["subjects"]).contains(&subject),
        "the namespace {namespace} already has a RoleBinding {name} with another role or subject. \
         Choose another --name."
    );
    Ok(())
}

async fn get_or_create(client: &ApiClient, collection: &str, object: &Value) -> Result<Value> {
    let created = post(client, collection, object).await?;
    if created.code != 409 {
        return created.json();
    }
    client.get(&format!("{collection}/{}", text(&object["metadata"]["name"]))).await?.json()
}

async fn post(client: &ApiClient, path: &str, object: &Value) -> Result<Response> {
    client.send_with("POST", path, &[], object.to_string().into()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_keeps_its_address_but_no_path_or_proxy_of_this_computer() {
        let contexts = json!({"contexts": [{"name": "prod", "context": {"cluster": "c"}}]});
        let clusters = json!({"clusters": [{"name": "c", "cluster": {
            "server": "https://a.test:6443",
            "tls-server-name": "kubernetes",
            "certificate-authority": "/home/anna/ca.crt",
            "proxy-url": "socks5://localhost:1080",
        }}]});
        let expected = json!({
            "server": "https://a.test:6443",
            "tls-server-name": "kubernetes",
            "certificate-authority-data": "Q0E=",
        });
        assert_eq!(cluster_entry(&[contexts, clusters], "prod", "CA"), expected);
    }
}
