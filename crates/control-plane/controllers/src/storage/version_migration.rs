//! Carries out StorageVersionMigrations: has the API server write each object again that is stored
//! in another version than the current one, and then removes the old versions from the definition's
//! `status.storedVersions`.
//!
//! The writes are requests, because only the API server calls conversion webhooks. Built-in kinds
//! have one storage version, so there is nothing to write for them.

use kontiki_apimachinery::json::{list, text};
use kontiki_apimachinery::time;
use kontiki_base::resources::{
    CUSTOM_RESOURCE_DEFINITIONS, ResourceId, SECRETS, STORAGE_VERSION_MIGRATIONS,
};
use kontiki_kinds::storage::storage_version_migration::{FAILED, RUNNING, SUCCEEDED, is, resource};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::ApiRequest;
use crate::framework::conditions::set_condition;
use crate::framework::prelude::*;

/// The maximum number of objects that one migration rewrites at the same time.
const BATCH: usize = 32;
/// The pause before an object is tried again.
const RETRY_MS: u64 = 10_000;
/// How long a migration waits for its resource, whose definition may have been applied together
/// with it.
const RESOURCE_WAIT_MS: u64 = 60_000;

pub struct VersionMigration;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct TypeOnly {
    api_version: String,
}

enum Progress {
    Running(String),
    Succeeded(String),
    Failed(String),
}

impl Controller for VersionMigration {
    fn name(&self) -> &'static str {
        "storage-version-migrator-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            STORAGE_VERSION_MIGRATIONS => own_key,
            CUSTOM_RESOURCE_DEFINITIONS => |view, _| view.keys(STORAGE_VERSION_MIGRATIONS),
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        // The plan is atomic, so success is not recorded if the update of the definition conflicts.
        let mut plan = Plan { atomic: true, ..Plan::default() };
        let Some(object) = view.snapshot.find(STORAGE_VERSION_MIGRATIONS, "", &key.name) else {
            return Ok(plan);
        };
        let migration = object.value();
        if is(&migration, SUCCEEDED) || is(&migration, FAILED) {
            return Ok(plan);
        }
        let progress = advance(view, &migration, &mut plan);
        plan.edit_status(&object, |value| report(view, value, &progress));
        Ok(plan)
    }
}

fn advance(view: &View<'_>, migration: &Value, plan: &mut Plan) -> Progress {
    let resource = resource(migration);
    if kontiki_kinds::by_resource(&resource)
        .is_some_and(|kind| !kind.is_virtual() && kind.review().is_none())
    {
        let mut message = format!("All {resource} are stored in the current version.");
        if resource == SECRETS {
            message += " To encrypt them with a new key, run `kontiki encryption rotate`.";
        }
        return Progress::Succeeded(message);
    }
    if let Some(definition) = view.snapshot.find(CUSTOM_RESOURCE_DEFINITIONS, "", &resource)
        && let Some(served) = view.kinds.iter().find(|kind| *kind.resource() == resource)
    {
        return migrate(view, &definition, &resource, served.api_version(), plan);
    }
    let created_ms = time::parse(text(migration, "/metadata/creationTimestamp")).unwrap_or(0);
    match (created_ms + RESOURCE_WAIT_MS).saturating_sub(view.now_ms) {
        0 => Progress::Failed(format!(
            "The resource {resource} is not stored and served by this cluster."
        )),
        left_ms => {
            plan.requeue_after_ms(left_ms);
            Progress::Running(format!("Waiting for the resource {resource} to be served."))
        }
    }
}

/// Asks for the next objects to be written, through a version that is served.
fn migrate(
    view: &View<'_>,
    definition: &Object,
    resource: &ResourceId,
    served: &str,
    plan: &mut Plan,
) -> Progress {
    let value = definition.value();
    let mut versions = list(&value, "/spec/versions").iter();
    let storage =
        versions.find(|version| version["storage"] == true).map_or("", |it| text(it, "/name"));
    let wanted = format!("{}/{storage}", text(&value, "/spec/group"));
    let is_outdated =
        |object: &Object| !object.typed::<TypeOnly>().is_ok_and(|it| it.api_version == wanted);
    let mut is_done = true;
    let mut failure = None;
    for object in view.snapshot.list(resource, None, None).filter(|object| is_outdated(object)) {
        is_done = false;
        let request = rewrite(&object, served, text(&value, "/spec/names/plural"));
        let response = view.responses.get(&request);
        if let Some(Err(error)) = response.map(|response| &response.body) {
            failure.get_or_insert_with(|| {
                format!("Failed to write {}, will retry: {error}", object.key)
            });
        }
        match response.map_or(0, |it| (it.at_ms + RETRY_MS).saturating_sub(view.now_ms)) {
            0 => plan.requests.push(request),
            left_ms => plan.requeue_after_ms(left_ms),
        }
        if plan.requests.len() == BATCH {
            break;
        }
    }
    if !is_done {
        return Progress::Running(
            failure.unwrap_or_else(|| format!("Writing {resource} in version {storage}.")),
        );
    }
    plan.edit_status(definition, |value| value["status"]["storedVersions"] = json!([storage]));
    Progress::Succeeded(format!("All {resource} are stored in version {storage}."))
}

/// A patch that changes nothing. It names the revision, so that a response is never taken for that
/// of a later attempt.
fn rewrite(object: &Object, api_version: &str, plural: &str) -> ApiRequest {
    let scope = match &*object.key.namespace {
        "" => String::new(),
        namespace => format!("/namespaces/{namespace}"),
    };
    let patch = json!({"metadata": {"resourceVersion": object.revision.to_string()}});
    ApiRequest {
        path: format!("/apis/{api_version}{scope}/{plural}/{}", object.key.name),
        query: vec![("fieldManager", "storage-version-migrator-controller".to_owned())],
        body: Some(patch.to_string()),
    }
}

fn report(view: &View<'_>, migration: &mut Value, progress: &Progress) {
    if text(migration, "/status/resourceVersion").is_empty() {
        migration["status"]["resourceVersion"] = view.snapshot.revision().to_string().into();
    }
    let (state, reason, message) = match progress {
        Progress::Running(message) => (RUNNING, "StorageVersionMigrationInProgress", message),
        Progress::Succeeded(message) => (SUCCEEDED, "StorageVersionMigrationSucceeded", message),
        Progress::Failed(message) => (FAILED, "StorageVersionMigrationFailed", message),
    };
    if state != RUNNING {
        set_condition(view, migration, RUNNING, "False", reason, message);
    }
    set_condition(view, migration, state, "True", reason, message);
}
