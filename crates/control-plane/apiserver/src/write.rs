//! Steps that all writes share: generated names and uids, managed fields, and the transaction.

use std::sync::Arc;

use kontiki_apimachinery::meta::metadata_mut;
use kontiki_apimachinery::size::Size;
use kontiki_apimachinery::time;
use kontiki_base::limits;
use kontiki_base::random::Random;
use kontiki_base::status::{Reason, Status};
use kontiki_replication::Lane;
use kontiki_scheme::custom::DEFINITIONS;
use kontiki_scheme::kind::Kind;
use kontiki_scheme::managed_fields::Writer;
use kontiki_scheme::stored;
use kontiki_state::{Header, Key, Object, Op, OpResult, Precondition, Revision};
use serde_json::Value;

use crate::decode::meta_text;
use crate::errors::{
    conflict, first_failure, namespace_not_found, namespace_terminating, undefined,
};
use crate::options::{Answer, Context, MANAGER_BYTES, Target, WriteOptions, Written};
use crate::server::ApiServer;
use crate::service_accounts;

/// Letters of generated suffixes: upstream's, without vowels and look-alikes.
const SUFFIX_LETTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
const SUFFIX_LENGTH: usize = 5;
/// Longest generated name before the suffix.
const MAX_BASE_LENGTH: usize = 63 - SUFFIX_LENGTH;

/// Deepest stored object. `serde_json` does not decode anything deeper than 127 levels, the innermost of which can be an empty
/// object. A request is far below this, but managed fields add a few levels.
const MAX_STORED_DEPTH: usize = 126;

/// The queue that a write waits in.
pub(crate) fn lane(context: &Context, kind: &Kind) -> Lane {
    if kind.kind() == "Event" {
        Lane::Events
    } else if is_system(&context.user.name) {
        Lane::System
    } else {
        Lane::User
    }
}

/// Whether a user is part of the system: its nodes and components, not the ServiceAccounts of workloads.
fn is_system(user: &str) -> bool {
    user.starts_with("system:") && !user.starts_with(service_accounts::PREFIX)
}

/// `base` with a random suffix.
pub(crate) fn generated_name(base: &str, random: &dyn Random) -> String {
    let mut length = base.len().min(MAX_BASE_LENGTH);
    while !base.is_char_boundary(length) {
        length -= 1;
    }
    let mut name = base[..length].to_owned();
    for _ in 0..SUFFIX_LENGTH {
        let at = random.below(SUFFIX_LETTERS.len() as u64) as usize;
        name.push(SUFFIX_LETTERS[at] as char);
    }
    name
}

/// The field manager that a request's changes are tracked under: the one that it names, or else its client's user agent.
pub(crate) fn field_manager(context: &Context, options: &WriteOptions) -> String {
    if let Some(manager) = options.field_manager.as_deref().filter(|it| !it.is_empty()) {
        return manager.to_owned();
    }
    let product = context.user_agent.split('/').next().unwrap_or_default();
    let printable = product.chars().filter(|c| !c.is_control());
    printable.take(MANAGER_BYTES).collect()
}

impl ApiServer {
    /// Who tracks the request's changes.
    pub(crate) fn writer<'a>(
        &self,
        target: &'a Target,
        manager: &'a str,
        now: &'a str,
    ) -> Writer<'a> {
        Writer::new(&target.kind, manager, now).to(target.subresource)
    }

    /// Now, as objects spell it.
    pub(crate) fn now_text(&self) -> String {
        time::rfc3339(self.now_unix_ms())
    }

    /// Gives a new object its identity.
    pub(crate) fn identify(&self, object: &mut Value) {
        let (uid, now) = (self.options().random.uuid(), self.now_text());
        let metadata = metadata_mut(object);
        metadata.insert("uid".into(), uid.into());
        metadata.insert("creationTimestamp".into(), now.into());
    }

    /// Commits a transaction whose first operation is about the target, and returns the result of that operation.
    pub(crate) async fn commit(
        &self,
        context: &Context,
        target: &Target,
        ops: Vec<Op>,
    ) -> Result<OpResult, Status> {
        let results = self
            .propose(context, &ops, lane(context, &target.kind))
            .await?;
        if let Some((at, failure)) = first_failure(&results) {
            return match (&ops[at], failure) {
                (Op::Check { key, .. }, failure) if *key.resource == *DEFINITIONS => {
                    Err(undefined(failure))
                }
                (Op::Check { key, .. }, OpResult::NotFound) => Err(namespace_not_found(&key.name)),
                (Op::Check { key, .. }, OpResult::Deleting) => {
                    Err(namespace_terminating(target, &key.name))
                }
                (_, failure) if at == 0 => Ok(failure.clone()),
                // Someone else has taken an address or port that we chose, so the caller has to choose another.
                _ => Ok(OpResult::Aborted),
            };
        }
        results
            .into_iter()
            .next()
            .ok_or_else(|| Status::internal("a proposal without results"))
    }
}

/// The header under which an object is stored.
pub fn header_of(kind: &Kind, object: &Value) -> Header {
    let parts = stored::header_of(kind.stored(), object);
    let pairs = |pairs: Vec<(String, String)>| {
        pairs
            .into_iter()
            .map(|(name, value)| (Arc::from(name), Arc::from(value)))
            .collect()
    };
    Header {
        uid: Arc::from(parts.uid),
        labels: pairs(parts.labels),
        fields: pairs(parts.fields),
        owners: parts.owners.into_iter().map(Arc::from).collect(),
        deleting: parts.deleting,
    }
}

/// An object in its stored form, before it has a revision. This is no longer a JSON tree, because copying those is the most
/// expensive part of a write.
#[derive(Debug)]
pub(crate) struct Draft {
    pub(crate) key: Key,
    pub(crate) header: Header,
    pub(crate) bytes: bytes::Bytes,
}

impl Draft {
    /// The stored form of `value`; refuses what is too large.
    pub(crate) fn new(kind: &Kind, value: Value) -> Result<Self, Status> {
        let key = Key::new(
            Arc::clone(kind.resource()),
            meta_text(&value, "namespace"),
            meta_text(&value, "name"),
        );
        if Size::of(&value).depth > MAX_STORED_DEPTH {
            let message = format!("the object would be nested deeper than {MAX_STORED_DEPTH}");
            return Err(Status::bad_request(message));
        }
        let header = header_of(kind, &value);
        let bytes = stored::canonical(value);
        if bytes.len() > limits::OBJECT_BYTES {
            let message = format!(
                "Request entity too large: limit is {}",
                limits::OBJECT_BYTES
            );
            return Err(Status::new(Reason::RequestEntityTooLarge, message));
        }
        Ok(Self { key, header, bytes })
    }

    pub(crate) fn create(&self) -> Op {
        Op::Create {
            key: self.key.clone(),
            header: self.header.clone(),
            bytes: self.bytes.clone(),
        }
    }

    pub(crate) fn update(&self, revision: Revision) -> Op {
        Op::Update {
            key: self.key.clone(),
            pre: Precondition::revision(revision),
            header: self.header.clone(),
            bytes: self.bytes.clone(),
        }
    }

    /// The object with the revision that it was stored under.
    pub(crate) fn stored(self, result: &OpResult, created: Option<Revision>) -> Arc<Object> {
        match result {
            OpResult::Done {
                object: Some(object),
                ..
            } => Arc::clone(object),
            OpResult::Done { revision, .. } => {
                let created = created.unwrap_or(*revision);
                Arc::new(Object::new(
                    self.key,
                    *revision,
                    created,
                    self.header,
                    self.bytes,
                ))
            }
            _ => Arc::new(Object::new(self.key, 0, 0, self.header, self.bytes)),
        }
    }

    /// What a dry run answers.
    pub(crate) fn rendered(self, revision: Option<Revision>) -> Answer {
        let mut value: Value = serde_json::from_slice(&self.bytes).unwrap_or_default();
        if let Some(revision) = revision {
            metadata_mut(&mut value).insert("resourceVersion".into(), revision.to_string().into());
        }
        Answer::Rendered(value)
    }
}

/// Makes sure that the namespace of a new object exists and is not being deleted.
pub(crate) fn namespace_check(target: &Target) -> Option<Op> {
    target.kind.namespaced().then(|| Op::Check {
        key: Key::new("namespaces", "", target.namespace.as_str()),
        pre: Precondition::NONE,
        not_deleting: true,
    })
}

/// Makes sure that the CustomResourceDefinition of a new object exists and is not being deleted.
pub(crate) fn definition_check(kind: &Kind) -> Option<Op> {
    kind.definition().map(|definition| Op::Check {
        key: Key::new(DEFINITIONS, "", &*definition.resource),
        pre: Precondition::uid(&*definition.uid),
        not_deleting: true,
    })
}

/// 409 for an operation's result, in upstream's words.
pub(crate) fn refusal(kind: &Kind, name: &str, result: &OpResult) -> Status {
    match result {
        OpResult::NotFound => Status::not_found(kind.group(), kind.plural(), name),
        OpResult::AlreadyExists { .. } => crate::errors::already_exists(kind, name),
        _ => conflict(kind, name, crate::errors::MODIFIED),
    }
}

/// An answered write.
pub(crate) fn written(object: Answer, warnings: Vec<String>) -> Written {
    Written {
        object,
        created: false,
        accepted: false,
        warnings,
    }
}
