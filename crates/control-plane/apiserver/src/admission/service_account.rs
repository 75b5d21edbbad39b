//! `ServiceAccount` (upstream `plugin/pkg/admission/serviceaccount`): makes sure that a pod's
//! account exists, mounts a token into every container, and restricts the secrets that the pod can
//! use to those that the account allows.

mod secrets;

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kontiki_apimachinery::json::lenient::items;
use kontiki_apimachinery::messages::MISSING_SERVICE_ACCOUNT;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources;
use kontiki_base::status::Status;
use kontiki_registry::generate_name;
use kontiki_scheme::kind::Subresource;
use kontiki_state::Interest;
use serde_json::{Value, json};
use tokio::sync::Notify;

use super::{Effects, Operation, OperationMatcher, Plugin, Request};
use crate::authz::node::{MIRROR, PodReferences};

/// The account of pods that name none. A controller creates it in every namespace.
const DEFAULT: &str = "default";
/// How long a pod of a new namespace waits for that account.
const DEFAULT_ACCOUNT_TIMEOUT: Duration = Duration::from_secs(2);
/// Where containers look for their token.
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const VOLUME_PREFIX: &str = "kube-api-access-";
/// Longest valid name of a volume. The name is copied into every container before it is validated.
const VOLUME_NAME_BYTES: usize = 63;
/// Lifetime of the token in seconds. The issuer recognizes a pod's projected token by this exact
/// value.
const TOKEN_LIFETIME_S: i64 = 3607;

pub(super) struct ServiceAccount;

impl Plugin for ServiceAccount {
    fn matchers(&self) -> &'static [OperationMatcher] {
        const {
            &[
                OperationMatcher::create(resources::PODS),
                OperationMatcher::update(resources::PODS)
                    .with_subresource(Subresource::EphemeralContainers),
            ]
        }
    }

    fn mutate<'a>(
        &'a self,
        request: &'a Request<'a>,
        new: &'a mut Value,
        _: &'a mut Effects,
    ) -> BoxFuture<'a, Result<(), Status>> {
        async move {
            if request.operation == Operation::Create && !is_mirror(new) {
                let account = apply_account(request, new).await?;
                return check_secrets(request, &account, new);
            }
            check(request, new).await
        }
        .boxed()
    }

    fn validate<'a>(
        &'a self,
        request: &'a Request<'a>,
        new: Option<&'a Value>,
        _: &'a mut Effects,
    ) -> BoxFuture<'a, Result<(), Status>> {
        async move {
            match new {
                Some(pod) => check(request, pod).await,
                None => Ok(()),
            }
        }
        .boxed()
    }
}

fn is_mirror(pod: &Value) -> bool {
    Meta::new(pod).annotation(MIRROR).is_some()
}

fn account_name(pod: &Value) -> &str {
    pod["spec"]["serviceAccountName"].as_str().unwrap_or_default()
}

/// Sets the pod's account, token mounts and pull secrets. Returns the account.
async fn apply_account(request: &Request<'_>, pod: &mut Value) -> Result<Arc<Value>, Status> {
    if account_name(pod).is_empty() {
        pod["spec"]["serviceAccountName"] = DEFAULT.into();
        pod["spec"]["serviceAccount"] = DEFAULT.into();
    }
    let account = account(request, pod).await?;
    if automounts(&account, pod) {
        mount_token(request, pod);
    }
    let pull_secrets = &account["imagePullSecrets"];
    if items(&pod["spec"]["imagePullSecrets"]).is_empty() && !items(pull_secrets).is_empty() {
        let names = items(pull_secrets).iter().map(|secret| json!({"name": secret["name"]}));
        pod["spec"]["imagePullSecrets"] = names.collect();
    }
    Ok(account)
}

async fn check(request: &Request<'_>, pod: &Value) -> Result<(), Status> {
    if request.operation == Operation::Create && is_mirror(pod) {
        return match mirror_pod_violation(pod) {
            Some(message) => Err(request.forbidden(pod, message)),
            None => Ok(()),
        };
    }
    if account_name(pod).is_empty() {
        let namespace = &request.target.namespace;
        let name = Meta::new(pod).name();
        let message = format!("no service account specified for pod {namespace}/{name}");
        return Err(request.forbidden(pod, &message));
    }
    let account = account(request, pod).await?;
    check_secrets(request, &account, pod)
}

/// Rejects a pod that uses secrets which its account does not allow.
fn check_secrets(request: &Request<'_>, account: &Value, pod: &Value) -> Result<(), Status> {
    let checked = match request.operation {
        Operation::Create => secrets::check_pod(account, pod),
        _ => secrets::check_ephemeral_containers(account, pod),
    };
    checked.map_err(|error| request.forbidden(pod, &error))
}

/// A mirror pod represents a static pod of a node, which cannot use any objects of the API.
fn mirror_pod_violation(pod: &Value) -> Option<&'static str> {
    let mut sources = items(&pod["spec"]["volumes"])
        .iter()
        .flat_map(|volume| items(&volume["projected"]["sources"]));
    if !account_name(pod).is_empty() {
        Some("a mirror pod may not reference service accounts")
    } else if PodReferences::find(pod).names(resources::SECRETS).next().is_some() {
        Some("a mirror pod may not reference secrets")
    } else if sources.any(|source| source["serviceAccountToken"].is_object()) {
        Some("a mirror pod may not use ServiceAccountToken volume projections")
    } else {
        None
    }
}

/// Looks up the pod's account, again after a read barrier if it is missing. Waits for the default
/// account to be created.
async fn account(request: &Request<'_>, pod: &Value) -> Result<Arc<Value>, Status> {
    let namespace = request.target.namespace.as_str();
    let name = account_name(pod);
    if let Some(account) = stored(request, name) {
        return Ok(account);
    }
    request.server.read_barrier(request.context).await?;
    let named = request.named(pod);
    request.server.check_namespace_locally(&named)?;
    let found = match stored(request, name) {
        None if name == DEFAULT => wait_for_default(request).await,
        found => found,
    };
    found.ok_or_else(|| {
        let message = format!(
            "{MISSING_SERVICE_ACCOUNT} {namespace}/{name}: serviceaccount \"{name}\" not found"
        );
        request.forbidden(pod, &message)
    })
}

fn stored(request: &Request<'_>, name: &str) -> Option<Arc<Value>> {
    let snapshot = request.server.store().snapshot();
    let account = snapshot.find(resources::SERVICE_ACCOUNTS, &request.target.namespace, name)?;
    account.typed::<Value>().ok()
}

async fn wait_for_default(request: &Request<'_>) -> Option<Arc<Value>> {
    let changed = Arc::new(Notify::new());
    let interest = Interest {
        namespace: Some(Arc::from(request.target.namespace.as_str())),
        name: Some(Arc::from(DEFAULT)),
        ..Interest::resource(resources::SERVICE_ACCOUNTS)
    };
    let waker = Arc::clone(&changed);
    let store = request.server.store();
    let _subscription = store.subscribe(&interest, Arc::new(move || waker.notify_one()));
    let created = async {
        loop {
            if let Some(account) = stored(request, DEFAULT) {
                return account;
            }
            changed.notified().await;
        }
    };
    tokio::time::timeout(DEFAULT_ACCOUNT_TIMEOUT, created).await.ok()
}

/// The setting of the pod takes precedence over that of its account.
fn automounts(account: &Value, pod: &Value) -> bool {
    let pod_setting = pod["spec"]["automountServiceAccountToken"].as_bool();
    let account_setting = account["automountServiceAccountToken"].as_bool();
    pod_setting.or(account_setting).unwrap_or(true)
}

/// Mounts the token in every container that has no mount at that path.
fn mount_token(request: &Request<'_>, pod: &mut Value) {
    let existing = token_volume_of(pod).map(str::to_owned);
    let is_new = existing.is_none();
    let volume =
        existing.unwrap_or_else(|| generate_name(VOLUME_PREFIX, &*request.server.options().random));
    let mut is_mounted = false;
    for list in ["initContainers", "containers"] {
        let containers = pod["spec"].get_mut(list).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten() {
            is_mounted |= add_mount(container, &volume);
        }
    }
    if is_new && is_mounted {
        push(&mut pod["spec"]["volumes"], token_volume(&volume));
    }
}

/// An existing token volume, as in a pod that was copied from another pod's manifest.
fn token_volume_of(pod: &Value) -> Option<&str> {
    let volumes = items(&pod["spec"]["volumes"]);
    let projected = volumes.iter().filter(|volume| volume["projected"].is_object());
    let mut names = projected.filter_map(|volume| volume["name"].as_str());
    names.find(|name| name.starts_with(VOLUME_PREFIX) && name.len() <= VOLUME_NAME_BYTES)
}

/// Returns false if the container already has a mount at the token's path.
fn add_mount(container: &mut Value, volume: &str) -> bool {
    if items(&container["volumeMounts"]).iter().any(|mount| mount["mountPath"] == MOUNT_PATH) {
        return false;
    }
    let mount = json!({"name": volume, "readOnly": true, "mountPath": MOUNT_PATH});
    push(&mut container["volumeMounts"], mount);
    true
}

fn push(list: &mut Value, item: Value) {
    match list.as_array_mut() {
        Some(items) => items.push(item),
        None => *list = vec![item].into(),
    }
}

fn token_volume(name: &str) -> Value {
    // Copying a tree is faster than building it.
    static VOLUME: LazyLock<Value> = LazyLock::new(unnamed_token_volume);
    let mut volume = VOLUME.clone();
    volume["name"] = name.into();
    volume
}

fn unnamed_token_volume() -> Value {
    json!({
        "projected": {
            "defaultMode": 0o644,
            "sources": [
                {"serviceAccountToken": {"expirationSeconds": TOKEN_LIFETIME_S, "path": "token"}},
                {"configMap": {
                    "name": "kube-root-ca.crt",
                    "items": [{"key": "ca.crt", "path": "ca.crt"}],
                }},
                {"downwardAPI": {"items": [{
                    "path": "namespace",
                    "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"},
                }]}},
            ],
        },
    })
}
