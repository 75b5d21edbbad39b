//! Subresources of pods that perform an action: binding, and eviction in its own file.

mod eviction;

use kontiki_apimachinery::meta::Meta;
use kontiki_base::status::Status;
use kontiki_kinds::core::{binding, pod};
use kontiki_registry::{copy_topology_labels, validate_binding};
use serde_json::{Value, json};

use crate::request::body::Body;
use crate::request::decode::decode;
use crate::request::{Context, ResponseObject, Target, WriteOptions, WriteResponse};
use crate::server::ApiServer;
use crate::verbs::contention::Contention;
use crate::verbs::delete::success;

impl ApiServer {
    /// Handles a POST to `bindings`, where the Binding's name is the pod's.
    pub(crate) async fn bind_by_name(
        &self,
        context: &Context,
        target: &Target,
        body: Body,
        options: &WriteOptions,
    ) -> Result<WriteResponse, Status> {
        let name = Meta::new(&body.value).name().to_owned();
        if name.is_empty() {
            return Err(Status::bad_request(
                "name must be provided for the Binding, and must be the name of the pod",
            ));
        }
        let pod = Target::object(&pod::KIND, target.namespace.as_str(), name);
        self.bind_pod(context, target, &pod, body, options).await
    }

    /// Handles a POST to `pods/NAME/binding`. A pod can only be bound once.
    pub(crate) async fn bind(
        &self,
        context: &Context,
        target: &Target,
        body: Body,
        options: &WriteOptions,
    ) -> Result<WriteResponse, Status> {
        let pod = Target { subresource: None, ..target.clone() };
        self.bind_pod(context, target, &pod, body, options).await
    }

    async fn bind_pod(
        &self,
        context: &Context,
        target: &Target,
        pod: &Target,
        body: Body,
        options: &WriteOptions,
    ) -> Result<WriteResponse, Status> {
        let mut warnings = Vec::new();
        let validation = options.field_validation;
        let mut binding = decode(&binding::KIND, body, validation, &mut warnings)?;
        check_name(pod, &binding, "Binding")?;
        copy_topology_labels(&self.store().snapshot(), &mut binding);
        warnings.extend(self.admit_action(context, target, &mut binding, options).await?);
        validate_binding(&pod.name, &binding)?;
        let pod = &pod.clone().with(kontiki_scheme::kind::Subresource::Binding);
        let mut contention = Contention::new();
        loop {
            let stored = self.find_or_catch_up(context, pod).await?;
            let ops = self.registry().bind(&stored, &binding)?.update(stored.revision);
            if options.dry_run || self.commit(context, pod, ops).await?.is_done() {
                return Ok(created_success(warnings));
            }
            contention.wait_to_retry(self, context, pod).await?;
        }
    }
}

fn created_success(warnings: Vec<String>) -> WriteResponse {
    let mut status = success(None);
    status["code"] = json!(201);
    WriteResponse::created(ResponseObject::Rendered(status), warnings)
}

fn expect_kind(body: &Value, kind: &str, versions: &[&str]) -> Result<(), Status> {
    let sent = body["kind"].as_str().unwrap_or(kind);
    let version = body["apiVersion"].as_str().unwrap_or(versions[0]);
    if body.is_object() && sent == kind && versions.contains(&version) {
        return Ok(());
    }
    let message = format!(
        "the object provided is unrecognized (must be of type {kind}): got {version}, Kind={sent}"
    );
    Err(Status::bad_request(message))
}

fn check_name(target: &Target, body: &Value, kind: &str) -> Result<(), Status> {
    let meta = Meta::new(body);
    if !meta.name().is_empty() && meta.name() != target.name {
        return Err(Status::bad_request(format!(
            "name in URL does not match name in {kind} object"
        )));
    }
    if !meta.namespace().is_empty() && meta.namespace() != target.namespace {
        let message =
            "the namespace of the provided object does not match the namespace sent on the request";
        return Err(Status::bad_request(message));
    }
    Ok(())
}
