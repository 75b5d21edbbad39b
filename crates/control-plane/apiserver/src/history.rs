//! The history of changes (`kontiki_state::history`): which writes it records, and who may read it.
//!
//! `versions` serves the changes of one kind with their objects, and `overview` serves the changes
//! of all kinds without objects. Both require the same permissions as a watch from an old revision:
//! to list and to watch the kind.

mod overview;
mod versions;

use std::collections::HashMap;
use std::time::Duration;

use kontiki_apimachinery::time;
use kontiki_base::resources::{
    CONTROLLER_REVISIONS, CUSTOM_RESOURCE_DEFINITIONS, ENDPOINT_SLICES, EVENTS, JOBS, LEASES,
    NAMESPACES, PODS, REPLICA_SETS, ResourceId,
};
use kontiki_policy::rbac::RequestAttributes;
use kontiki_scheme::kind::Subresource;
use kontiki_state::history::{Attribution, Change, ChangeKind, Scope};
use kontiki_state::{Key, Op, Revision, Snapshot, format};
use serde_json::{Value, json};

use crate::authz::Attributes;
use crate::request::{Context, Target, User};
use crate::server::ApiServer;

/// How long a change is kept, if the budget allows.
pub const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
/// Longer user names are cut.
const MAX_USER_BYTES: usize = 512;
/// The prefixes of the user names of nodes and control plane components. Their writes are not
/// recorded.
const COMPONENTS: [&str; 4] =
    ["system:node:", "system:kube-", "system:kontiki", "system:apiserver"];
const NEVER_RECORDED: [&ResourceId; 2] = [EVENTS, LEASES];
/// Objects of these resources are recreated by their owner's controller, if they have an owner.
const DERIVED: [&ResourceId; 5] = [CONTROLLER_REVISIONS, ENDPOINT_SLICES, JOBS, PODS, REPLICA_SETS];
const VERBS: [&str; 2] = ["list", "watch"];

/// Selects changes, and a page of them.
#[derive(Debug, Clone, Default)]
pub struct HistoryOptions {
    /// Selects only the changes at this revision: the change of one object, and the deletions of
    /// its contents.
    pub revision: Option<Revision>,
    /// The maximum number of changes; 0 for as many as a response can hold.
    pub limit: usize,
}

/// Whether a user is a node or a component of the control plane.
pub(crate) fn is_component(user: &str) -> bool {
    COMPONENTS.iter().any(|prefix| user.starts_with(prefix))
}

impl ApiServer {
    /// The operation that records `write` in the history, if it belongs there.
    pub(crate) fn attribution(&self, context: &Context, target: &Target, write: &Op) -> Option<Op> {
        let key = write.key();
        let user = context.user.name.as_str();
        let is_about_status = matches!(
            target.subresource,
            Some(Subresource::Status | Subresource::Approval | Subresource::Binding)
        );
        if is_about_status
            || NEVER_RECORDED.contains(&&key.resource)
            || is_component(user)
            || self.store().snapshot().format() < format::HISTORY
        {
            return None;
        }
        let contents = match write {
            Op::Delete { .. } => self.contents(key),
            Op::Update { header, .. } if header.deleting => self.contents(key),
            _ => Vec::new(),
        };
        Some(Op::Attribute(Attribution {
            key: key.clone(),
            user: user[..user.floor_char_boundary(MAX_USER_BYTES)].into(),
            unix_ms: self.now_unix_ms(),
            contents,
        }))
    }

    /// The objects that controllers will delete together with an object.
    fn contents(&self, key: &Key) -> Vec<Scope> {
        if key.resource == CUSTOM_RESOURCE_DEFINITIONS {
            return vec![Scope {
                resource: ResourceId::new(&key.name),
                namespace: None,
                includes_owned: true,
            }];
        }
        if key.resource != NAMESPACES {
            return Vec::new();
        }
        let kinds = self.kinds();
        let snapshot = self.store().snapshot();
        let namespaced = kinds.stored().filter(|kind| kind.namespaced());
        let mut resources: Vec<_> = namespaced.map(|kind| kind.resource()).collect();
        resources.retain(|resource| !NEVER_RECORDED.contains(resource));
        // The last resources are dropped if not everything can be recorded. So pods come last,
        // preceded by the resources with the most objects.
        resources.sort_by_key(|resource| (*resource == PODS, snapshot.count(resource)));
        let scope = |resource: &ResourceId| Scope {
            resource: resource.clone(),
            namespace: Some(key.name.clone()),
            includes_owned: !DERIVED.contains(&resource),
        };
        resources.into_iter().map(scope).collect()
    }
}

/// Decides which changes a user may see, and remembers the decisions for one request.
struct Rights<'a> {
    server: &'a ApiServer,
    user: &'a User,
    snapshot: &'a Snapshot,
    /// The object that the request is about; empty for all.
    name: &'a str,
    decided: HashMap<(&'a str, &'a str), bool>,
}

impl<'a> Rights<'a> {
    fn new(server: &'a ApiServer, user: &'a User, snapshot: &'a Snapshot, name: &'a str) -> Self {
        Self { server, user, snapshot, name, decided: HashMap::new() }
    }

    /// Rights within a namespace do not extend to an earlier namespace of the same name, which may
    /// have been somebody else's.
    fn may_see(&mut self, key: &'a Key, revision: Revision) -> bool {
        let namespace = self.snapshot.find(NAMESPACES, "", &key.namespace);
        let is_in_current = namespace.is_some_and(|it| it.created <= revision);
        let namespace = if is_in_current { &*key.namespace } else { "" };
        let resource = key.resource.as_str();
        let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
        let is_allowed = |verb: &&str| {
            let attributes = Attributes {
                user: self.user,
                namespace,
                ask: RequestAttributes {
                    verb,
                    group,
                    resource: plural,
                    name: self.name,
                    ..RequestAttributes::default()
                },
                node_name: None,
            };
            self.server.decide(&attributes).is_allowed()
        };
        let decided = self.decided.entry((resource, namespace));
        *decided.or_insert_with(|| VERBS.iter().all(is_allowed))
    }
}

/// A change without its objects.
fn describe(change: &Change) -> Value {
    let mut described = json!({
        "namespace": change.key.namespace,
        "name": change.key.name,
        "revision": change.revision,
        "time": time::rfc3339(change.unix_ms),
        "user": change.user,
        "change": "deleted",
    });
    match change.kind {
        ChangeKind::Updated => described["change"] = json!("changed"),
        ChangeKind::Deleted { n_contents } => described["contents"] = json!(n_contents),
        ChangeKind::DeletedWithContainer => described["withContainer"] = json!(true),
    }
    described
}
