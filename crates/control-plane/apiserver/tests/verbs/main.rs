//! Tests of each verb against the in-memory store: what is stored, what is returned, and the
//! errors.

#![allow(clippy::unwrap_used)] // The test helpers may panic too.

mod access;
mod admission;
mod batches;
mod contention;
mod create_verb;
mod custom_resources;
mod delete_verb;
mod eviction;
mod history;
mod list_verb;
mod namespace_policies;
mod node_authorization;
mod node_leases;
mod patch_verb;
mod pod_certificates;
mod pods;
mod quotas;
mod rbac;
mod scale;
mod server_side_apply;
mod service_account_admission;
mod service_account_tokens;
mod services;
mod shares;
mod store_quota;
mod update_verb;
mod versions;
mod watch_history;
mod watch_verb;
mod zero_values;

use kontiki_apiserver::testing::{admin, collection, create, object};
use kontiki_apiserver::{
    ApiServer, Body, Context, DeleteOptions, GetOptions, ListOptions, Page, PatchType, Target,
    WriteOptions, WriteResponse,
};
use kontiki_base::status::{Reason, Status};
use serde_json::{Value, json};

/// Creates an object that has nothing but a name.
async fn create_empty(server: &ApiServer, resource: &str, namespace: &str, name: &str) -> Value {
    let empty = json!({"metadata": {"name": name}});
    create(server, resource, namespace, empty).await
}

/// Gets an object that must exist.
async fn fetch(server: &ApiServer, resource: &str, namespace: &str, name: &str) -> Value {
    let target = object(resource, namespace, name);
    get(server, &target).await.unwrap()
}

async fn exists(server: &ApiServer, resource: &str, namespace: &str, name: &str) -> bool {
    let target = object(resource, namespace, name);
    get(server, &target).await.is_ok()
}

#[track_caller]
fn assert_contains(status: &Status, expected: &str) {
    assert!(status.message.contains(expected), "{status}");
}

#[track_caller]
fn assert_status(status: &Status, reason: Reason, message: &str) {
    assert_eq!((status.reason, status.message.as_str()), (reason, message));
}

async fn get_as(server: &ApiServer, user: &Context, target: &Target) -> Result<Value, Status> {
    let response = server.get(user, target, &GetOptions::default()).await?;
    Ok(response.value())
}

async fn list_as(server: &ApiServer, user: &Context, target: &Target) -> Result<Page, Status> {
    server.list(user, target, &ListOptions::default()).await
}

async fn create_as(
    server: &ApiServer,
    user: &Context,
    target: &Target,
    body: impl Into<Body>,
) -> Result<WriteResponse, Status> {
    let options = WriteOptions::default();
    server.create(user, target, body.into(), &options).await
}

async fn delete_as(server: &ApiServer, user: &Context, target: &Target) -> Result<Value, Status> {
    let options = DeleteOptions::default();
    Ok(server.delete(user, target, &options).await?.object.value())
}

async fn get(server: &ApiServer, target: &Target) -> Result<Value, Status> {
    get_as(server, &admin(), target).await
}

async fn post(server: &ApiServer, target: &Target, value: Value) -> Result<WriteResponse, Status> {
    create_as(server, &admin(), target, value).await
}

/// The error of a create that must fail.
async fn create_error(server: &ApiServer, resource: &str, namespace: &str, value: Value) -> Status {
    let target = collection(resource, namespace);
    post(server, &target, value).await.unwrap_err()
}

/// Applies a merge patch that must succeed.
async fn merge(server: &ApiServer, target: &Target, value: Value) -> Value {
    let patched = patch(server, target, PatchType::Merge, value).await;
    patched.unwrap()
}

/// Deletes an object that must exist.
async fn remove(server: &ApiServer, resource: &str, namespace: &str, name: &str) {
    let target = object(resource, namespace, name);
    delete(server, &target).await.unwrap();
}

async fn put(server: &ApiServer, target: &Target, value: Value) -> Result<Value, Status> {
    let options = WriteOptions::default();
    let written = server.update(&admin(), target, Body::from(value), &options).await?;
    Ok(written.object.value())
}

async fn patch(
    server: &ApiServer,
    target: &Target,
    format: PatchType,
    value: Value,
) -> Result<Value, Status> {
    let options = WriteOptions::default();
    let written = server.patch(&admin(), target, format, Body::from(value), &options).await?;
    Ok(written.object.value())
}

async fn apply(
    server: &ApiServer,
    target: &Target,
    manager: &str,
    value: Value,
) -> Result<Value, Status> {
    apply_with(server, target, manager, false, value).await
}

async fn force_apply(
    server: &ApiServer,
    target: &Target,
    manager: &str,
    value: Value,
) -> Result<Value, Status> {
    apply_with(server, target, manager, true, value).await
}

async fn apply_with(
    server: &ApiServer,
    target: &Target,
    manager: &str,
    force: bool,
    value: Value,
) -> Result<Value, Status> {
    let options = WriteOptions { field_manager: Some(manager.into()), ..WriteOptions::default() };
    let format = PatchType::Apply { force };
    let written = server.patch(&admin(), target, format, Body::from(value), &options).await?;
    Ok(written.object.value())
}

async fn delete(server: &ApiServer, target: &Target) -> Result<Value, Status> {
    delete_as(server, &admin(), target).await
}

fn revision(object: &Value) -> u64 {
    object["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap()
}
