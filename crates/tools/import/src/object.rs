//! [`Object`] wraps the JSON of an object of any kind, with accessors for the fields that several
//! steps of an import read.

use std::fmt;
use std::rc::Rc;

use anyhow::Result;
use k8s_openapi::api::admissionregistration::v1::{RuleWithOperations, ValidatingWebhook};
use k8s_openapi::api::core::v1::{Container, ContainerStatus, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::{Meta, group_of};
use kontiki_apimachinery::pod::HasPhase as _;
use kontiki_base::json::from_value;
use kontiki_client::definition::Definition;
use kontiki_client::json::true_condition;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::view::{self, View, decode_part};

pub const ADMISSION: &str = "admissionregistration.k8s.io";
pub const EXTENSIONS: &str = "apiextensions.k8s.io";
pub const GATEWAY: &str = "gateway.networking.k8s.io";
pub const NETWORKING: &str = "networking.k8s.io";
pub const RBAC: &str = "rbac.authorization.k8s.io";
pub const REGISTRATION: &str = "apiregistration.k8s.io";
pub const STORAGE: &str = "storage.k8s.io";

/// An API group and a kind in it.
pub type GroupKind<'a> = (&'a str, &'a str);

pub const CLAIM: GroupKind<'static> = ("", "PersistentVolumeClaim");
pub const CRD: GroupKind<'static> = (EXTENSIONS, "CustomResourceDefinition");
pub const CRON_JOB: GroupKind<'static> = ("batch", "CronJob");
pub const JOB: GroupKind<'static> = ("batch", "Job");
pub const NAMESPACE: GroupKind<'static> = ("", "Namespace");
pub const POD: GroupKind<'static> = ("", "Pod");
pub const SECRET: GroupKind<'static> = ("", "Secret");
pub const SERVICE: GroupKind<'static> = ("", "Service");
pub const SERVICE_ACCOUNT: GroupKind<'static> = ("", "ServiceAccount");
pub const STORAGE_CLASS: GroupKind<'static> = (STORAGE, "StorageClass");
pub const VOLUME: GroupKind<'static> = ("", "PersistentVolume");

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b':');

/// Escapes a segment of a path, or a value in a query.
pub fn escape(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// One version of a resource that can be listed and created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resource {
    /// `apps/v1`, or `v1`.
    pub api_version: String,
    pub kind: String,
    pub plural: String,
    pub is_namespaced: bool,
}

impl Resource {
    pub fn group_kind(&self) -> GroupKind<'_> {
        (group_of(&self.api_version), &self.kind)
    }

    /// The path of the collection in a namespace, or in all of them if `namespace` is empty.
    pub fn collection(&self, namespace: &str) -> String {
        let root = if self.api_version.contains('/') { "apis" } else { "api" };
        let version = &self.api_version;
        let plural = &self.plural;
        match namespace {
            "" => format!("/{root}/{version}/{plural}"),
            _ => format!("/{root}/{version}/namespaces/{}/{plural}", escape(namespace)),
        }
    }
}

/// Identifies an object in both clusters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub group: String,
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

impl Key {
    pub fn new((group, kind): GroupKind<'_>, namespace: &str, name: &str) -> Self {
        let [group, kind, namespace, name] = [group, kind, namespace, name].map(str::to_owned);
        Self { group, kind, namespace, name }
    }

    pub fn group_kind(&self) -> GroupKind<'_> {
        (&self.group, &self.kind)
    }

    /// `NAMESPACE/NAME`, as `--skip-data` takes it.
    pub fn namespaced_name(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace.as_str() {
            "" => write!(f, "{} {}", self.kind, self.name),
            namespace => write!(f, "{} {namespace}/{}", self.kind, self.name),
        }
    }
}

/// An object as a cluster returned it. It has no `Debug`, because it can be a Secret.
#[derive(Clone)]
pub struct Object {
    pub key: Key,
    pub resource: Rc<Resource>,
    pub json: Value,
    owners: Vec<OwnerReference>,
    view: Rc<Result<View>>,
}

impl Object {
    /// `json` must be a JSON object. The items of a list lack `apiVersion` and `kind`.
    pub fn new(resource: &Rc<Resource>, mut json: Value) -> Self {
        json["apiVersion"] = resource.api_version.as_str().into();
        json["kind"] = resource.kind.as_str().into();
        let meta = Meta::new(&json);
        let key = Key::new(resource.group_kind(), meta.namespace(), meta.name());
        // Every API server validates owner references.
        let owners = meta.owners().iter().filter_map(|it| from_value(it).ok()).collect();
        let view = Rc::new(View::decode(resource.group_kind(), &json));
        Self { key, resource: resource.clone(), json, owners, view }
    }

    /// The typed view of the object. An object that cannot be decoded gives [`View::Other`]. It is
    /// still imported, and the checks report its [`decode_error`](Self::decode_error).
    pub fn view(&self) -> &View {
        (*self.view).as_ref().unwrap_or(&View::Other)
    }

    pub fn decode_error(&self) -> Option<&anyhow::Error> {
        (*self.view).as_ref().err()
    }

    pub fn meta(&self) -> Meta<'_> {
        Meta::new(&self.json)
    }

    pub fn kind(&self) -> GroupKind<'_> {
        self.key.group_kind()
    }

    pub fn path(&self) -> String {
        format!("{}/{}", self.resource.collection(&self.key.namespace), escape(&self.key.name))
    }

    pub fn uid(&self) -> &str {
        self.meta().uid()
    }

    pub fn spec(&self) -> &Value {
        &self.json["spec"]
    }

    pub fn label(&self, name: &str) -> Option<&str> {
        self.meta().get("labels")?.get(name)?.as_str()
    }

    pub fn annotation(&self, name: &str) -> Option<&str> {
        self.meta().annotation(name)
    }

    pub fn owners(&self) -> &[OwnerReference] {
        &self.owners
    }

    /// Whether the kind belongs to an operator, and not to a group of Kubernetes.
    pub fn is_custom(&self) -> bool {
        self.key.group.contains('.') && !self.key.group.ends_with(".k8s.io")
    }

    /// The namespace and the name of the Helm release that the object belongs to, or whose revision
    /// it stores.
    pub fn helm_release(&self) -> Option<(&str, &str)> {
        if self.is_helm_record() {
            return Some((self.key.namespace.as_str(), self.label("name")?));
        }
        self.annotation("meta.helm.sh/release-namespace")
            .zip(self.annotation("meta.helm.sh/release-name"))
    }

    /// Whether Helm stores a revision of a release in the object.
    pub fn is_helm_record(&self) -> bool {
        self.key.name.starts_with("sh.helm.release.v1.") && self.label("owner") == Some("helm")
    }

    /// Whether the object is a pod, or a workload that creates pods.
    pub fn has_pods(&self) -> bool {
        view::pod_spec(self.kind(), &self.json).is_some()
    }

    /// The spec of a pod, or of a workload's pods.
    pub fn pod_spec(&self) -> Option<&PodSpec> {
        let View::Workload { pod, .. } = self.view() else { return None };
        Some(pod)
    }

    pub fn definition(&self) -> Option<&Definition> {
        let View::Definition(definition) = self.view() else { return None };
        Some(definition)
    }

    /// The kind that a CRD defines.
    pub fn defined_kind(&self) -> Option<GroupKind<'_>> {
        self.definition().map(|it| (it.group.as_str(), it.names.kind.as_str()))
    }

    /// The spec and the status of a pod.
    pub fn decode_pod(&self) -> Result<(PodSpec, PodStatus)> {
        Ok((decode_part(self.spec())?, decode_part(&self.json["status"])?))
    }

    /// Whether the object is a pod or a Job that has ended.
    pub fn is_finished(&self) -> bool {
        match self.kind() {
            POD => self.json.phase().is_terminal(),
            JOB => ["Complete", "Failed"].iter().any(|it| true_condition(&self.json, it).is_some()),
            _ => false,
        }
    }

    pub fn is_token_secret(&self) -> bool {
        self.kind() == SECRET && self.json["type"] == "kubernetes.io/service-account-token"
    }

    /// Whether the object is a namespace's `default` ServiceAccount as its controller creates it.
    pub fn is_plain_default_account(&self) -> bool {
        let settings = [
            &self.json["imagePullSecrets"],
            &self.json["automountServiceAccountToken"],
            &self.json["metadata"]["labels"],
            &self.json["metadata"]["annotations"],
        ];
        self.kind() == SERVICE_ACCOUNT
            && self.key.name == "default"
            && settings.iter().all(|it| it.is_null())
    }

    /// The webhooks of a webhook configuration that are called when a pod is created.
    pub fn pod_webhooks(&self) -> Vec<&ValidatingWebhook> {
        let View::Webhooks(webhooks) = self.view() else { return Vec::new() };
        let has = |list: &[String], name: &str| {
            list.iter().any(|it| [name, "*", "*/*"].contains(&it.as_str()))
        };
        let matches_pods = |rule: &RuleWithOperations| {
            has(rule.api_groups.or_empty(), "")
                && has(rule.resources.or_empty(), "pods")
                && has(rule.operations.or_empty(), "CREATE")
        };
        webhooks.iter().filter(|it| it.rules.or_empty().iter().any(matches_pods)).collect()
    }
}

/// The init containers, sidecars and containers of a pod.
pub fn containers(pod: &PodSpec) -> impl Iterator<Item = &Container> {
    pod.containers.iter().chain(pod.init_containers.or_empty())
}

/// The statuses of a pod's [`containers`].
pub fn container_statuses(pod: &PodStatus) -> impl Iterator<Item = &ContainerStatus> {
    pod.container_statuses.or_empty().iter().chain(pod.init_container_statuses.or_empty())
}

/// The members of a JSON object; none for any other value.
pub fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}
