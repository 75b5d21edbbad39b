//! Writes a plan to the target, stage by stage.
//!
//! Each object is written in two steps. The first step stores its content and status. The second
//! step adds its owners, and restores its field managers, because a create makes the import the
//! manager of all fields. The second step waits until all owners have been copied, so that the
//! garbage collector never sees a missing owner.
//!
//! Most objects have no owner and one field manager. They are created in that manager's name and
//! need no second step, which nearly halves the requests of an import.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_base::retry::Policy;
use kontiki_client::https::Response;
use kontiki_client::json::{items, text, true_condition};
use kontiki_client::secrets::{mask_error, mask_text};
use kontiki_client::typed::Decode as _;
use serde_json::{Value, json};

use crate::api::Api;
use crate::data::Copier;
use crate::object::{CLAIM, CRD, Key, NETWORKING, Object, SECRET, SERVICE, escape};
use crate::plan::{Item, Stage};
use crate::portable::{is_cluster_finalizer, portable, remove};
use crate::record::{self, Action, COPY_DIGEST, SOURCE_DIGEST, SOURCE_UID, STATUS_PENDING};

pub const FIELD_MANAGER: &str = "?fieldManager=kontiki-import";
const CONCURRENT_WRITES: usize = 32;
/// The import stops after this many failures, which then have a common cause.
const MAX_FAILURES: usize = 100;
/// Attempts to update an object that controllers keep writing to.
const MAX_UPDATE_ATTEMPTS: u32 = 5;
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Outcome {
    /// The number of objects that are complete.
    pub written: usize,
    /// The number of objects that wait for one that has failed.
    pub postponed: usize,
    /// The claims whose files were copied, each with the size of its archive.
    pub copied: Vec<(Key, u64)>,
    pub failures: Vec<(Key, String)>,
    /// The target's warnings, such as about a field that it has dropped, each with its objects.
    pub warnings: BTreeMap<String, BTreeSet<String>>,
}

/// A copy after the first step.
struct Stored {
    uid: String,
    digest: String,
    is_complete: bool,
    warnings: Vec<String>,
}

struct Importer<'a> {
    api: &'a Api,
    /// The UID of each original's copy.
    uids: BTreeMap<&'a str, String>,
    unfinished: Vec<(&'a Item<'a>, Stored)>,
    /// The number of objects that could not be written. The outcome also has failures of files.
    failed: usize,
    outcome: Outcome,
}

pub async fn run<'a>(api: &'a Api, items: &'a [Item<'a>], copier: &Copier<'_>) -> Outcome {
    let uids = items.iter().filter_map(|it| Some((it.source.uid(), it.existing?.uid().to_owned())));
    let mut importer = Importer {
        api,
        uids: uids.collect(),
        unfinished: Vec::new(),
        failed: 0,
        outcome: Outcome::default(),
    };
    let to_write = || items.iter().filter(|it| it.action.writes());
    for stage in Stage::ALL {
        let blocked = importer.blocked_namespaces();
        let is_blocked = |item: &Item<'_>| match stage {
            Stage::Definitions | Stage::Configuration | Stage::Dependents => false,
            Stage::Admission => !blocked.is_empty(),
            _ => blocked.contains(&item.source.key.namespace),
        };
        importer
            .store_all(to_write().filter(|it| it.stage == stage && !is_blocked(it)).collect())
            .await;
        importer.finish_all().await;
        if importer.outcome.failures.len() >= MAX_FAILURES {
            break;
        }
        if stage == Stage::Dependents {
            copier.run(&mut importer.outcome).await;
        }
    }
    let postponed = to_write().count() - importer.outcome.written - importer.failed;
    Outcome { postponed, ..importer.outcome }
}

impl<'a> Importer<'a> {
    /// A workload or an operator that started without its claim or Secret would create a new one.
    fn blocked_namespaces(&self) -> BTreeSet<String> {
        let failed = self.outcome.failures.iter().map(|(key, _)| key);
        failed
            .filter(|key| matches!(key.group_kind(), CLAIM | SECRET))
            .map(|key| key.namespace.clone())
            .collect()
    }

    async fn store_all(&mut self, items: Vec<&'a Item<'a>>) {
        let api = self.api;
        let mut results = stream::iter(items)
            .map(|item| async move { (item, store(api, item).await) })
            .buffer_unordered(CONCURRENT_WRITES);
        while let Some((item, result)) = results.next().await {
            match result {
                Ok(stored) => {
                    self.uids.insert(item.source.uid(), stored.uid.clone());
                    self.add_warnings(item.source, &stored.warnings);
                    if stored.is_complete {
                        self.outcome.written += 1;
                    } else {
                        self.unfinished.push((item, stored));
                    }
                }
                Err(error) => self.fail(item, error),
            }
            if self.outcome.failures.len() >= MAX_FAILURES {
                return;
            }
        }
    }

    /// Takes the second step for the copies whose owners exist.
    async fn finish_all(&mut self) {
        let mut patches = Vec::new();
        for (item, stored) in std::mem::take(&mut self.unfinished) {
            match final_patch(item, &stored.digest, &self.uids) {
                Some(patch) => patches.push((item, patch)),
                None => self.unfinished.push((item, stored)),
            }
        }
        let api = self.api;
        let mut results = stream::iter(patches)
            .map(|(item, patch)| async move { (item, finish(api, item, &patch).await) })
            .buffer_unordered(CONCURRENT_WRITES);
        while let Some((item, result)) = results.next().await {
            match result {
                Ok(()) => self.outcome.written += 1,
                Err(error) => self.fail(item, error),
            }
            if self.outcome.failures.len() >= MAX_FAILURES {
                return;
            }
        }
    }

    fn add_warnings(&mut self, object: &Object, warnings: &[String]) {
        // The plan has shown the problems of Ingresses.
        if object.kind() == (NETWORKING, "Ingress") {
            return;
        }
        for warning in warnings {
            let warning = match object.kind() {
                SECRET => mask_text(warning.clone(), &object.json),
                _ => warning.clone(),
            };
            self.outcome.warnings.entry(warning).or_default().insert(object.key.to_string());
        }
    }

    fn fail(&mut self, item: &Item<'_>, error: anyhow::Error) {
        self.failed += 1;
        if let Err(error) = mask_error::<()>(Err(error), &item.source.json) {
            self.outcome.failures.push((item.source.key.clone(), format!("{error:#}")));
        }
    }
}

/// The first step.
async fn store(api: &Api, item: &Item<'_>) -> Result<Stored> {
    wait_for_webhook_pods(api, item.source).await?;
    let mut warnings = Vec::new();
    let copy = match (item.action, item.existing) {
        (Action::Resume, Some(existing)) => existing.clone(),
        (_, Some(existing)) => update(api, item, existing).await?,
        (_, None) => create(api, item, &mut warnings).await?,
    };
    let path = item.source.path();
    if let Some(status) = pending_status(item, &copy) {
        let generation = |object: &Object| object.json["metadata"]["generation"].clone();
        let status = with_generation(status, &generation(item.source), &generation(&copy));
        if copy.json["status"] != status {
            let patch = json!({"status": status});
            let mut response =
                api.send("PATCH", &format!("{path}/status{FIELD_MANAGER}"), Some(&patch)).await?;
            if response.code == 404 {
                // The kind has no status subresource.
                response =
                    api.send("PATCH", &format!("{path}{FIELD_MANAGER}"), Some(&patch)).await?;
            }
            response.check().context("cannot write the status")?;
        }
    }
    if item.source.kind() == CRD {
        let is_established = |it: &Value| true_condition(it, "Established").is_some();
        let definition = api.poll(&path, CONTROLLER_TIMEOUT, is_established).await?;
        ensure!(
            is_established(&definition),
            "the CustomResourceDefinition is not established. See `kubectl describe crd` for the \
             reason."
        );
    }
    // An interrupted copy may have been edited since, so its content is not recorded as imported.
    let digest = match item.action {
        Action::Resume => record::digest(&item.desired),
        _ => record::copy_digest(&copy),
    };
    let is_complete = copy.annotation(COPY_DIGEST) == Some(digest.as_str());
    Ok(Stored { uid: copy.uid().to_owned(), digest, is_complete, warnings })
}

/// The status to write, if the copy still needs it. After the first import, the status belongs to
/// the controllers of this cluster. An annotation decides, because the item's action does not tell
/// a new copy from an old one.
pub fn pending_status<'a>(item: &'a Item<'_>, copy: &Object) -> Option<&'a Value> {
    copy.annotation(STATUS_PENDING).and(item.status.as_ref())
}

/// The query of a create that leaves nothing for the second step, if the object allows one.
pub fn single_step_query(item: &Item<'_>) -> Option<String> {
    if !item.owners.is_empty() || item.status.is_some() || item.source.kind() == CRD {
        return None;
    }
    match item.managed_fields.as_slice() {
        [] => Some(FIELD_MANAGER.to_owned()),
        [entry] if entry["operation"] == "Update" && entry["subresource"].is_null() => {
            Some(format!("?fieldManager={}", escape(text(&entry["manager"]))))
        }
        _ => None,
    }
}

/// The body of the request that creates the copy.
pub fn new_copy(item: &Item<'_>) -> Value {
    let source = item.source;
    let mut body = item.desired.clone();
    record_source(&mut body, item);
    let mut finalizers = source.meta().finalizers();
    finalizers.retain(|it| !is_cluster_finalizer(it));
    if !finalizers.is_empty() {
        body["metadata"]["finalizers"] = finalizers.into();
    }
    if source.is_custom()
        && let Some(status) = &item.status
    {
        body["status"] = status.clone();
    }
    if item.status.is_some() {
        body["metadata"]["annotations"][STATUS_PENDING] = "true".into();
    }
    body
}

async fn create(api: &Api, item: &Item<'_>, warnings: &mut Vec<String>) -> Result<Object> {
    let source = item.source;
    let mut body = new_copy(item);
    let query = single_step_query(item);
    if query.is_some() {
        // If the target stores something else, such as a new default, a second step corrects this.
        let annotations = &mut body["metadata"]["annotations"];
        annotations[COPY_DIGEST] = annotations[SOURCE_DIGEST].clone();
    }
    let query = query.as_deref().unwrap_or(FIELD_MANAGER);
    let path = source.resource.collection(&source.key.namespace) + query;
    let mut response = api.send("POST", &path, Some(&body)).await?;
    while source.kind() == SERVICE && release_refused_port(&mut body, &response) {
        warnings
            .push("this cluster refused a node port, so the copy has a different one".to_owned());
        response = api.send("POST", &path, Some(&body)).await?;
    }
    warnings.append(&mut response.warnings);
    if response.code != 409 {
        return to_object(item, response.json()?);
    }
    // Either a retry has found its own object, or a controller was faster.
    let Some(existing) = api.get(&source.path()).await? else {
        return to_object(item, response.json()?);
    };
    let existing = to_object(item, existing)?;
    match Action::decide(&item.desired, source.uid(), &existing, false) {
        Action::Update => update(api, item, &existing).await,
        _ if existing.annotation(SOURCE_UID) == Some(source.uid()) => Ok(existing),
        _ => bail!("something else created an object of this name during the import"),
    }
}

/// Removes the node port that a response refuses, if any, so that the target allocates one.
fn release_refused_port(service: &mut Value, response: &Response) -> bool {
    let (422, Ok(status)) = (response.code, serde_json::from_slice::<Value>(&response.body)) else {
        return false;
    };
    let details = Status::decode(&status).ok().and_then(|it| it.details);
    details.iter().flat_map(|it| it.causes.or_empty()).any(|cause| {
        // Such as `spec.ports[0].nodePort`.
        let pointer =
            format!("/{}", cause.field.or_empty().replace(['.', '['], "/").replace(']', ""));
        let Some((holder, field @ "nodePort")) = pointer.rsplit_once('/') else {
            return false;
        };
        let is_set = service.pointer(&pointer).is_some();
        remove(service, holder, &[field]);
        is_set
    })
}

/// Changes `planned` into the desired object, unless it was edited after the plan was shown.
async fn update(api: &Api, item: &Item<'_>, planned: &Object) -> Result<Object> {
    let path = item.source.path();
    let mut from = portable(planned);
    // A patch that removed all annotations would take those of the controllers along.
    if from["metadata"]["annotations"].is_null() {
        from["metadata"]["annotations"] = json!({});
    }
    let mut to = item.desired.clone();
    record_source(&mut to, item);
    let mut patch = record::merge_patch(&from, &to);
    patch["metadata"]["annotations"][COPY_DIGEST] = Value::Null;
    patch["metadata"]["resourceVersion"] = planned.meta().resource_version().into();
    let mut attempts = Policy::attempts(MAX_UPDATE_ATTEMPTS).start();
    while attempts.next().await {
        let response = api.send("PATCH", &format!("{path}{FIELD_MANAGER}"), Some(&patch)).await?;
        if response.code != 409 {
            return to_object(item, response.json()?);
        }
        let current = api.get(&path).await?.context("the copy was deleted during the import")?;
        let current = to_object(item, current)?;
        if current.annotation(SOURCE_UID) == Some(item.source.uid())
            && Action::decide(&item.desired, item.source.uid(), &current, false) == Action::Resume
        {
            // An attempt whose response was lost has succeeded.
            return Ok(current);
        }
        ensure!(portable(&current) == portable(planned), "the copy was edited during the import");
        patch["metadata"]["resourceVersion"] = current.meta().resource_version().into();
    }
    bail!("the copy kept changing during {MAX_UPDATE_ATTEMPTS} attempts to update it")
}

/// The second step.
async fn finish(api: &Api, item: &Item<'_>, patch: &Value) -> Result<()> {
    let response = api.send("PATCH", &(item.source.path() + FIELD_MANAGER), Some(patch)).await?;
    // A finished Job is deleted as soon as its `ttlSecondsAfterFinished` have passed.
    if response.code == 404 && item.source.is_finished() { Ok(()) } else { response.check() }
}

/// The patch of the second step, or `None` while an owner has no copy.
pub fn final_patch(item: &Item<'_>, digest: &str, uids: &BTreeMap<&str, String>) -> Option<Value> {
    let mut owners = Vec::new();
    for &owner in &item.owners {
        let mut reference = owner.clone();
        reference["uid"] = uids.get(text(&owner["uid"]))?.as_str().into();
        owners.push(reference);
    }
    // An empty list would leave the field managers as they are; an empty entry clears them.
    let managers =
        if item.managed_fields.is_empty() { json!([{}]) } else { json!(item.managed_fields) };
    let annotations = json!({COPY_DIGEST: digest, STATUS_PENDING: null});
    let mut patch = json!({"metadata": {"annotations": annotations, "managedFields": managers}});
    if !owners.is_empty() {
        patch["metadata"]["ownerReferences"] = owners.into();
    }
    Some(patch)
}

fn record_source(copy: &mut Value, item: &Item<'_>) {
    let annotations = &mut copy["metadata"]["annotations"];
    annotations[SOURCE_UID] = item.source.uid().into();
    annotations[SOURCE_DIGEST] = record::digest(&item.desired).into();
}

fn to_object(item: &Item<'_>, json: Value) -> Result<Object> {
    ensure!(json["metadata"].is_object(), "the server's response is not an object");
    Ok(Object::new(&item.source.resource, json))
}

/// Translates `observedGeneration` in a status to the generation of the copy, which starts counting
/// again. An operator would take a higher value to mean that it has already seen the next changes.
pub fn with_generation(status: &Value, old: &Value, new: &Value) -> Value {
    let translate = |holder: &mut Value| {
        if let Some(observed) = holder.get_mut("observedGeneration").filter(|it| it.is_number()) {
            *observed = if *observed == *old { new.clone() } else { json!(0) };
        }
    };
    let mut status = status.clone();
    translate(&mut status);
    let conditions = status.get_mut("conditions").and_then(Value::as_array_mut);
    conditions.into_iter().flatten().for_each(translate);
    status
}

/// Waits until the pods of the required pod webhooks exist. Such a webhook could otherwise block
/// the creation of its own pods. The pods need not be ready, because some operators do not start
/// without their webhook configuration.
async fn wait_for_webhook_pods(api: &Api, configuration: &Object) -> Result<()> {
    for webhook in configuration.pod_webhooks() {
        if webhook.failure_policy.or_empty() == "Ignore" {
            continue;
        }
        let Some(reference) = &webhook.client_config.service else {
            continue;
        };
        let namespace = &reference.namespace;
        let name = &reference.name;
        let root = format!("/api/v1/namespaces/{}", escape(namespace));
        let service = api.get(&format!("{root}/services/{}", escape(name))).await?;
        let service = service.with_context(|| {
            format!(
                "the webhook would refuse all pods, because its Service {namespace}/{name} does \
                 not exist in this cluster"
            )
        })?;
        let labels = Service::decode(&service)?.spec.and_then(|it| it.selector);
        let labels = labels.iter().flatten().map(|(name, value)| format!("{name}={value}"));
        let selector = Vec::from_iter(labels).join(",");
        if selector.is_empty() {
            continue;
        }
        let path = format!("{root}/pods?labelSelector={}", escape(&selector));
        let has_pods = |list: &Value| !items(&list["items"]).is_empty();
        ensure!(
            has_pods(&api.poll(&path, CONTROLLER_TIMEOUT, has_pods).await?),
            "the webhook would refuse all pods, because its Service {namespace}/{name} has no \
             pods. See `kontiki explain service/{name} -n {namespace}`."
        );
    }
    Ok(())
}
