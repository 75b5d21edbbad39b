//! The types of requests and answers that REST, gRPC and the verbs share.
//!
//! The types are named after upstream's option kinds (`ListOptions`, `DeleteOptions`, ...). The faces parse them from a query
//! string or a protobuf message; `checked` has the rules that both faces share.

mod checked;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
pub(crate) use checked::MANAGER_BYTES;
use kontiki_apimachinery::meta::Meta;
pub use kontiki_scheme::deletion::Propagation;
use kontiki_scheme::kind::{Kind, Subresource};
use kontiki_state::{Object, Revision};
use serde_json::Value;

use crate::audit::Trail;
use crate::authz::Granted;
use crate::items::Items;

/// Who asks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct User {
    /// Name: a certificate's CN.
    pub name: String,
    /// Unique id, when the authenticator knows one.
    pub uid: String,
    /// Groups: a certificate's O, plus `system:authenticated`.
    pub groups: Vec<String>,
    /// What else the authenticator knows, such as the pod that a token belongs to.
    pub extra: BTreeMap<String, Vec<String>>,
}

/// Information about a request that does not depend on the verb.
#[derive(Debug, Clone, Default)]
pub struct Context {
    /// Who asks.
    pub user: User,
    /// How long the client is ready to wait; none for the server's default.
    pub timeout: Option<Duration>,
    /// `User-Agent`; names the field manager when the request does not.
    pub user_agent: String,
    /// Its record for the audit log.
    pub audit: Trail,
    /// The right that has been checked already.
    pub granted: Granted,
}

/// What the request is about.
#[derive(Clone)]
pub struct Target {
    /// The kind.
    pub kind: Kind,
    /// Namespace; empty for cluster-scoped kinds and for all namespaces.
    pub namespace: String,
    /// Name; empty for collections.
    pub name: String,
    /// The subresource that the request addresses.
    pub subresource: Option<Subresource>,
}

/// Options of get.
#[derive(Debug, Clone, Default)]
pub struct GetOptions {
    /// `resourceVersion` as sent; none or empty for a linearizable read.
    pub resource_version: Option<String>,
}

/// Options of list.
#[derive(Debug, Clone, Default)]
pub struct ListOptions {
    /// `labelSelector` as sent.
    pub label_selector: Option<String>,
    /// `fieldSelector` as sent.
    pub field_selector: Option<String>,
    /// Page size; 0 for all.
    pub limit: u64,
    /// A page ends with the object that makes it exceed this many bytes; 0 for no limit.
    pub max_bytes: u64,
    /// Where the next page starts.
    pub continue_: Option<String>,
    /// `resourceVersion` as sent.
    pub resource_version: Option<String>,
    /// How the list's revision relates to `resource_version`.
    pub resource_version_match: Option<RevisionMatch>,
}

/// `resourceVersionMatch`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RevisionMatch {
    /// The list is of exactly the named revision.
    Exact,
    /// The list is of the named revision or of a later one.
    NotOlderThan,
}

/// Options of watch.
#[derive(Debug, Clone, Default)]
pub struct WatchOptions {
    /// `labelSelector` as sent.
    pub label_selector: Option<String>,
    /// `fieldSelector` as sent.
    pub field_selector: Option<String>,
    /// `resourceVersion` as sent.
    pub resource_version: Option<String>,
    /// `allowWatchBookmarks`.
    pub bookmarks: bool,
    /// `sendInitialEvents`.
    pub send_initial_events: Option<bool>,
    /// `timeoutSeconds`; none for a random half hour to hour, as upstream.
    pub timeout: Option<Duration>,
}

/// What to do about fields that the kind does not know.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FieldValidation {
    /// Drop them silently.
    Ignore,
    /// Not specified, which means `Warn`.
    #[default]
    Unsaid,
    /// Drop them and warn.
    Warn,
    /// Refuse the request.
    Strict,
}

impl FieldValidation {
    /// Parses `fieldValidation`.
    fn parse(text: &str) -> Option<Self> {
        let all = [Self::Ignore, Self::Unsaid, Self::Warn, Self::Strict];
        all.into_iter().find(|it| it.name().unwrap_or("") == text)
    }

    /// As it was sent, if it was.
    pub(crate) const fn name(self) -> Option<&'static str> {
        match self {
            Self::Ignore => Some("Ignore"),
            Self::Unsaid => None,
            Self::Warn => Some("Warn"),
            Self::Strict => Some("Strict"),
        }
    }
}

/// Options of create, update and patch.
#[derive(Debug, Clone, Default)]
pub struct WriteOptions {
    /// Do all but the proposal.
    pub dry_run: bool,
    /// `fieldManager` as sent.
    pub field_manager: Option<String>,
    /// What to do about unknown fields.
    pub field_validation: FieldValidation,
}

/// How a patch body reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PatchType {
    /// `application/json-patch+json`.
    Json,
    /// `application/merge-patch+json`.
    Merge,
    /// `application/strategic-merge-patch+json`.
    Strategic,
    /// `application/apply-patch+yaml`: server-side apply.
    Apply {
        /// Take over fields that another manager owns.
        force: bool,
    },
}

/// Options of delete and deletecollection.
#[derive(Debug, Clone, Default)]
pub struct DeleteOptions {
    /// Seconds that a graceful deletion may take; none for the kind's default.
    pub grace_period_seconds: Option<i64>,
    /// What becomes of dependents; none for the kind's default.
    pub propagation: Option<Propagation>,
    /// `orphanDependents`, the deprecated form of `propagation`, if the client sent it. `propagation` is set accordingly.
    pub orphan_dependents: Option<bool>,
    /// Refuse unless the uid is this.
    pub uid: Option<String>,
    /// Refuse unless the resourceVersion is this.
    pub resource_version: Option<String>,
    /// Do all but the proposal.
    pub dry_run: bool,
}

/// One object of an answer.
#[derive(Debug, Clone)]
pub enum Answer {
    /// A stored object: bytes are ready.
    Object(Arc<Object>),
    /// Made for this answer: a Scale, a Status, a dry run's result.
    Rendered(Value),
}

/// The answer of a write.
#[derive(Debug, Clone)]
pub struct Written {
    /// The object after the write, or a `Status` of success.
    pub object: Answer,
    /// The write made the object (201 rather than 200).
    pub created: bool,
    /// The deletion goes on in the background (202 rather than 200).
    pub accepted: bool,
    /// For the client's eyes (`Warning:` headers).
    pub warnings: Vec<String>,
}

/// The answer of a list.
#[derive(Debug, Clone, Default)]
pub struct Page {
    /// The objects.
    pub items: Items,
    /// The snapshot's revision: `metadata.resourceVersion`.
    pub revision: Revision,
    /// Token of the next page; empty at the end.
    pub continue_: String,
    /// Objects after this page, when known.
    pub remaining: Option<u64>,
    /// For the client's eyes, where the objects were deleted.
    pub warnings: Vec<String>,
}

/// One event of a watch.
#[derive(Debug, Clone)]
pub enum WatchEvent {
    /// The object entered what is watched.
    Added(Arc<Object>),
    /// It changed.
    Modified(Arc<Object>),
    /// It was deleted or no longer matches. This is its last state, with the revision of that event.
    Deleted(Arc<Object>),
    /// There are no further events up to this revision.
    Bookmark {
        /// That revision.
        revision: Revision,
        /// Ends the initial events (`k8s.io/initial-events-end`).
        initial_end: bool,
    },
}

impl Context {
    /// The context of a single write of a batch. It has its own audit record and its own rights.
    pub fn part(&self) -> Self {
        Self {
            audit: self.audit.part(),
            granted: Granted::default(),
            ..self.clone()
        }
    }
}

impl Answer {
    /// Its JSON.
    pub fn json(&self) -> Bytes {
        match self {
            Answer::Object(object) => object.json(),
            Answer::Rendered(value) => Bytes::from(value.to_string()),
        }
    }

    /// Its tree.
    pub fn value(&self) -> Value {
        match self {
            Answer::Object(object) => object.value(),
            Answer::Rendered(value) => value.clone(),
        }
    }
}

impl Target {
    /// A collection, of one namespace or (empty) of all.
    pub fn collection(kind: &Kind, namespace: impl Into<String>) -> Self {
        Self {
            kind: kind.clone(),
            namespace: namespace.into(),
            name: String::new(),
            subresource: None,
        }
    }

    /// One object.
    pub fn object(kind: &Kind, namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            kind: kind.clone(),
            namespace: namespace.into(),
            name: name.into(),
            subresource: None,
        }
    }

    /// The same target with the name of an object. The URL of a create does not contain the name.
    pub(crate) fn named_by(&self, object: &Value) -> Self {
        Self {
            name: Meta::of(object).name().to_owned(),
            ..self.clone()
        }
    }

    /// A part of it.
    pub fn with(mut self, subresource: Subresource) -> Self {
        self.subresource = Some(subresource);
        self
    }
}

impl ListOptions {
    /// Whether a page of this size is full.
    pub(crate) const fn is_full(&self, n_objects: usize, n_bytes: usize) -> bool {
        let has_objects = self.limit > 0 && n_objects as u64 >= self.limit;
        has_objects || (self.max_bytes > 0 && n_bytes as u64 >= self.max_bytes)
    }
}
