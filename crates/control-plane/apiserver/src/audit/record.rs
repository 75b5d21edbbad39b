//! The record of one request while it is served.
//!
//! ```text
//! begin ─▶ set_attributes (policy) ─ RequestReceived ─▶ response_started ─ ResponseStarted ─▶ complete ─ ResponseComplete
//!                                                       └ dropped without a response: ResponseComplete or Panic
//! ```

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::request_info::{RequestInfo, Resource, Subject};
use kontiki_base::limits::AUDIT_OBJECT_BYTES;
use kontiki_base::status::{Reason, Status};
use kontiki_policy::audit::{Decision, Level, Stage};
use kontiki_scheme::kind::Subresource;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::event::Entry;
use super::{AuditAttributes, Inner, ReceivedRequest};
use crate::request::{Target, User};

/// The annotation of a record whose object was too large, as in upstream's truncating backend.
const TRUNCATED: &str = "audit.k8s.io/truncated";

/// Marks a record whose object is omitted because its resource is encrypted at rest, and the audit
/// log is not.
const OMITTED_AS_ENCRYPTED: &str = "kontiki.io/sealed-at-rest";

/// A handle to a request's audit record. It does nothing if the request is not audited.
#[derive(Clone, Default)]
pub struct AuditContext(Option<Arc<Record>>);

struct Record {
    auditor: Arc<Inner>,
    received: Arc<ReceivedRequest>,
    received_ms: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// `None` until the verb and target are known.
    decision: Option<Decision>,
    verb: String,
    object_ref: Option<Value>,
    impersonated: Option<User>,
    annotations: Vec<(String, String)>,
    request_object: Option<Bytes>,
    response_object: Option<Bytes>,
    response_status: Option<Value>,
    is_complete: bool,
}

impl AuditContext {
    pub(super) fn new(auditor: Arc<Inner>, received: ReceivedRequest) -> Self {
        let received_ms = auditor.clock.unix_ms();
        Self(Some(Arc::new(Record {
            auditor,
            received: Arc::new(received),
            received_ms,
            state: Mutex::default(),
        })))
    }

    /// A separate record for one write of a batch.
    pub fn for_batch_item(&self) -> Self {
        Self(self.0.as_ref().map(|record| {
            Arc::new(Record {
                auditor: Arc::clone(&record.auditor),
                received: Arc::clone(&record.received),
                received_ms: record.received_ms,
                state: Mutex::new(State {
                    impersonated: record.state.lock().impersonated.clone(),
                    ..State::default()
                }),
            })
        }))
    }

    /// Drops the record if the policy's level is `None`.
    pub(super) fn or_disabled(self) -> Self {
        let level = self.level();
        if level == Level::None { Self(None) } else { self }
    }

    fn level(&self) -> Level {
        let decision = self.0.as_ref().and_then(|record| record.state.lock().decision);
        decision.map_or(Level::None, |decision| decision.level)
    }

    fn update_state(&self, update: impl FnOnce(&mut State)) {
        if let Some(record) = &self.0 {
            update(&mut record.state.lock());
        }
    }

    /// The audit id; `None` if the request is not audited.
    pub fn id(&self) -> Option<&str> {
        self.0.as_ref().map(|record| record.received.audit_id.as_str())
    }

    /// Sets the verb and target, and evaluates the policy. Later calls do nothing.
    pub fn set_attributes(&self, attributes: impl FnOnce() -> AuditAttributes) {
        if let Some(record) = &self.0 {
            record.decide(attributes, true);
        }
    }

    /// Records the impersonated user.
    pub fn set_impersonated_user(&self, user: &User) {
        self.update_state(|state| state.impersonated = Some(user.clone()));
    }

    /// Adds an annotation. The first value of a key wins.
    pub fn annotate(&self, key: &str, value: impl FnOnce() -> String) {
        self.update_state(|state| {
            if !state.annotations.iter().any(|(existing, _)| existing == key) {
                state.annotations.push((key.to_owned(), value()));
            }
        });
    }

    /// Records the request body, and takes the object's name from it if the path has none.
    pub fn record_request(&self, body: &Value) {
        if self.level() == Level::None {
            return;
        }
        self.update_state(|state| {
            if let Some(object_ref) = &mut state.object_ref {
                complete_ref(object_ref, body);
            }
            if state.decision.is_some_and(|decision| decision.level >= Level::Request) {
                let body = Bytes::from(body.to_string());
                state.request_object = state.within_limit(body);
            }
        });
    }

    /// Whether the policy records the response body.
    pub fn wants_response(&self) -> bool {
        self.level() == Level::RequestResponse
    }

    /// Records the response body, if the policy asks for it.
    pub fn record_response(&self, json: impl FnOnce() -> Bytes) {
        if self.wants_response() {
            let json = json();
            self.update_state(|state| state.response_object = state.within_limit(json));
        }
    }

    /// Marks the response as too large to record.
    pub fn mark_truncated(&self) {
        self.annotate(TRUNCATED, || "true".into());
    }

    /// Emits `ResponseStarted` for a long-running request.
    pub fn response_started(&self, code: u16) {
        if let Some(record) = &self.0 {
            let mut state = record.state.lock();
            state.response_status = Some(success(code));
            record.emit(&state, Stage::ResponseStarted);
        }
    }

    /// Emits `ResponseComplete`. `failure` is the `Status` of a failed request.
    pub fn complete(&self, code: u16, failure: Option<&Value>) {
        if let Some(record) = &self.0 {
            record.complete(code, failure, Stage::ResponseComplete);
        }
    }

    /// Like `complete`, for the result of a verb.
    pub fn complete_with(&self, outcome: Result<u16, &Status>) {
        if self.0.is_some() {
            match outcome {
                Ok(code) => self.complete(code, None),
                Err(status) => self.complete(status.http_code(), Some(&status.to_json())),
            }
        }
    }

    /// Records a request that failed authentication: one event, at the same stage as in upstream.
    pub fn record_unauthenticated(
        &self,
        attributes: impl FnOnce() -> AuditAttributes,
        status: &Status,
        message: &str,
    ) {
        if let Some(record) = &self.0 {
            record.decide(attributes, false);
            let mut tree = failure(status.http_code(), &status.to_json());
            tree["message"] = message.into();
            let mut state = record.state.lock();
            state.response_status = Some(tree);
            state.is_complete = true;
            record.emit(&state, Stage::ResponseStarted);
        }
    }
}

impl fmt::Debug for AuditContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AuditContext").field(&self.id()).finish()
    }
}

impl State {
    /// Returns the object if it is within the size limit, or else marks the record as truncated.
    fn within_limit(&mut self, json: Bytes) -> Option<Bytes> {
        if json.len() <= AUDIT_OBJECT_BYTES {
            return Some(json);
        }
        let is_truncated = |(key, _): &(String, String)| key == TRUNCATED;
        if !self.annotations.iter().any(is_truncated) {
            self.annotations.push((TRUNCATED.into(), "true".into()));
        }
        None
    }
}

impl Record {
    fn decide(&self, attributes: impl FnOnce() -> AuditAttributes, emit_received: bool) {
        let mut state = self.state.lock();
        if state.decision.is_some() {
            return;
        }
        let AuditAttributes { verb, target } = attributes();
        let path = self.received.uri.split('?').next().unwrap_or_default();
        let user = self.received.user.as_ref();
        let mut decision = self.auditor.policy.decide(&RequestInfo {
            subject: user.map(|user| Subject { name: &user.name, groups: &user.groups }),
            verb: &verb,
            path,
            resource: target.as_ref().map(resource_of),
        });
        let is_encrypted =
            |target: &Target| self.auditor.encrypted.contains(target.kind.resource());
        if decision.level > Level::Metadata && target.as_ref().is_some_and(is_encrypted) {
            decision.level = Level::Metadata;
            state.annotations.push((OMITTED_AS_ENCRYPTED.into(), "true".into()));
        }
        state.decision = Some(decision);
        state.object_ref = target.as_ref().map(object_ref);
        state.verb = verb;
        if emit_received {
            self.emit(&state, Stage::RequestReceived);
        }
    }

    fn complete(&self, code: u16, status: Option<&Value>, stage: Stage) {
        // A request that failed before its target was known is recorded as a non-resource request.
        let attributes = || AuditAttributes { verb: "post".into(), target: None };
        self.decide(attributes, true);
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.is_complete, true) {
            return;
        }
        let level = state.decision.map_or(Level::None, |decision| decision.level);
        state.response_status = Some(match status {
            Some(status) => failure(code, status),
            None => success(code),
        });
        if let Some(status) = status
            && level == Level::RequestResponse
        {
            state.response_object = Some(Bytes::from(status.to_string()));
        }
        self.emit(&state, stage);
    }

    fn emit(&self, state: &State, stage: Stage) {
        let Some(decision) = state.decision.filter(|decision| decision.records(stage)) else {
            return;
        };
        self.auditor.queue.put(Entry {
            received: Arc::clone(&self.received),
            received_ms: self.received_ms,
            stage,
            stage_ms: self.auditor.clock.unix_ms(),
            decision,
            verb: state.verb.clone(),
            impersonated: state.impersonated.clone(),
            object_ref: state.object_ref.clone(),
            response_status: state.response_status.clone(),
            request_object: state.request_object.clone(),
            response_object: state.response_object.clone(),
            annotations: state.annotations.clone(),
        });
    }
}

impl Drop for Record {
    /// The request was dropped: the client has left, a long response has ended, or the handler has
    /// panicked.
    fn drop(&mut self) {
        let state = self.state.get_mut();
        if state.is_complete {
            return;
        }
        if std::thread::panicking() {
            let status = Status::internal("the handler panicked");
            return self.complete(500, Some(&status.to_json()), Stage::Panic);
        }
        if state.response_status.is_some() {
            return self.emit(&self.state.lock(), Stage::ResponseComplete);
        }
        let status = Status::new(Reason::Timeout, "the client disconnected before the response");
        self.complete(504, Some(&status.to_json()), Stage::ResponseComplete);
    }
}

fn success(code: u16) -> Value {
    json!({"metadata": {}, "code": code})
}

/// The fields of a failure's `Status` that an event keeps.
fn failure(code: u16, status: &Value) -> Value {
    let mut kept = json!({"metadata": {}, "status": "Failure", "code": code});
    for field in ["message", "reason", "details"] {
        if let Some(value) = status.get(field) {
            kept[field] = value.clone();
        }
    }
    kept
}

pub(crate) fn resource_of(target: &Target) -> Resource<'_> {
    Resource {
        group: target.kind.group(),
        version: target.kind.version(),
        resource: target.kind.plural(),
        subresource: target.subresource.map_or("", Subresource::name),
        namespace: target.effective_namespace(),
        name: &target.name,
    }
}

fn object_ref(target: &Target) -> Value {
    let resource = resource_of(target);
    let mut object_ref = json!({"resource": resource.resource, "apiVersion": resource.version});
    for (field, value) in [
        ("namespace", resource.namespace),
        ("name", resource.name),
        ("apiGroup", resource.group),
        ("subresource", resource.subresource),
    ] {
        if !value.is_empty() {
            object_ref[field] = value.into();
        }
    }
    object_ref
}

/// Fills in the fields of `objectRef` that the path does not contain.
fn complete_ref(object_ref: &mut Value, body: &Value) {
    let meta = Meta::new(body);
    for (field, value) in [
        ("namespace", meta.namespace()),
        ("name", meta.name()),
        ("uid", meta.uid()),
        ("resourceVersion", meta.resource_version()),
    ] {
        if !value.is_empty() && object_ref.get(field).is_none() {
            object_ref[field] = value.into();
        }
    }
}
