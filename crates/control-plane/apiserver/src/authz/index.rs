//! An index of RBAC bindings by subject, with the rules that they grant. So the cost of authorizing
//! a request does not depend on the number of other users' bindings.
//!
//! The index is rebuilt at the first request after a role or binding has changed. The decoded rules
//! are cached with their objects, so that is fast. A write is only acknowledged after the change is
//! visible here, so new rights can be used immediately.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::rbac::v1::{PolicyRule, RoleRef, Subject};
use kontiki_base::resources;
use kontiki_state::{Object, Snapshot, Store};
use serde::Deserialize;

use crate::authn::service_accounts::username;
use crate::cache::StoreCache;
use crate::request::User;

/// Keeps the index up to date with a store.
pub(crate) struct Policies(StoreCache<Arc<Index>>);

impl Policies {
    pub(crate) fn new(store: &Store) -> Self {
        let watched = [
            resources::ROLES,
            resources::CLUSTER_ROLES,
            resources::ROLE_BINDINGS,
            resources::CLUSTER_ROLE_BINDINGS,
        ];
        Self(StoreCache::new(store, &watched))
    }

    pub(crate) fn current(&self) -> Arc<Index> {
        self.0.get(|_, snapshot| Arc::new(Index::build(snapshot)))
    }
}

/// All bindings, by namespace and subject.
#[derive(Debug, Default)]
pub(crate) struct Index {
    cluster: ScopeGrants,
    namespaces: HashMap<Arc<str>, ScopeGrants>,
}

/// The grants of one scope by subject name, each with the index of the subject in its binding.
#[derive(Debug, Default)]
struct ScopeGrants {
    users: HashMap<String, Vec<(Arc<Grant>, usize)>>,
    groups: HashMap<String, Vec<(Arc<Grant>, usize)>>,
}

/// A binding and the rules of its role.
#[derive(Debug)]
pub(crate) struct Grant {
    name: Arc<str>,
    /// Empty for a ClusterRoleBinding.
    namespace: Arc<str>,
    binding: Arc<Binding>,
    /// `None` if the role does not exist.
    rules: Option<Arc<Rules>>,
}

/// The fields of a binding that authorization needs.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Binding {
    role_ref: RoleRef,
    subjects: Option<Vec<Subject>>,
}

/// The fields of a role that authorization needs.
#[derive(Debug, Deserialize)]
pub(super) struct Rules {
    rules: Option<Vec<PolicyRule>>,
}

impl Rules {
    pub(super) fn rules(&self) -> &[PolicyRule] {
        self.rules.as_deref().unwrap_or_default()
    }
}

/// The rules of the role `(kind, name)`. A Role is looked up in `namespace`.
pub(super) fn rules_of(
    snapshot: &Snapshot,
    reference: (&str, &str),
    namespace: &str,
) -> Option<Arc<Rules>> {
    let (kind, name) = reference;
    let role = if kind == "Role" {
        snapshot.find(resources::ROLES, namespace, name)
    } else {
        snapshot.find(resources::CLUSTER_ROLES, "", name)
    };
    role.and_then(|role| ok_or_warn(role.typed::<Rules>()))
}

fn ok_or_warn<T>(read: Result<Arc<T>, impl std::fmt::Display>) -> Option<Arc<T>> {
    read.inspect_err(
        |error| tracing::warn!(%error, "ignoring a role or binding that cannot be decoded"),
    )
    .ok()
}

impl Index {
    fn build(snapshot: &Snapshot) -> Self {
        let mut index = Self::default();
        for binding in snapshot.list(resources::CLUSTER_ROLE_BINDINGS, None, None) {
            index.cluster.add(snapshot, &binding);
        }
        for binding in snapshot.list(resources::ROLE_BINDINGS, None, None) {
            let namespace = Arc::clone(&binding.key.namespace);
            let scope = index.namespaces.entry(namespace).or_default();
            scope.add(snapshot, &binding);
        }
        index
    }

    /// The grants of a user: first cluster-wide ones, then those of the namespace.
    pub(super) fn grants<'a>(
        &'a self,
        user: &'a User,
        namespace: &str,
    ) -> impl Iterator<Item = &'a (Arc<Grant>, usize)> {
        let local = if namespace.is_empty() { None } else { self.namespaces.get(namespace) };
        let scopes = std::iter::once(&self.cluster).chain(local);
        scopes.flat_map(move |scope| {
            let groups = user.groups.iter().filter_map(|group| scope.groups.get(group));
            scope.users.get(&user.name).into_iter().chain(groups).flatten()
        })
    }
}

impl ScopeGrants {
    fn add(&mut self, snapshot: &Snapshot, object: &Object) {
        let Some(binding) = ok_or_warn(object.typed::<Binding>()) else {
            return;
        };
        let namespace = Arc::clone(&object.key.namespace);
        let reference = (binding.role_ref.kind.as_str(), binding.role_ref.name.as_str());
        let grant = Arc::new(Grant {
            name: Arc::clone(&object.key.name),
            rules: rules_of(snapshot, reference, &namespace),
            namespace,
            binding,
        });
        for (idx, subject) in grant.binding.subjects.iter().flatten().enumerate() {
            let namespace = subject.namespace.as_deref().unwrap_or(&grant.namespace);
            let (subjects, name) = match subject.kind.as_str() {
                "User" => (&mut self.users, subject.name.clone()),
                "Group" => (&mut self.groups, subject.name.clone()),
                "ServiceAccount" if !namespace.is_empty() => {
                    (&mut self.users, username(namespace, &subject.name))
                }
                _ => continue,
            };
            subjects.entry(name).or_default().push((Arc::clone(&grant), idx));
        }
    }
}

impl Grant {
    /// The rules, or upstream's message for a missing role.
    pub(super) fn rules(&self) -> Result<&[PolicyRule], String> {
        let reference = &self.binding.role_ref;
        self.rules.as_ref().map(|rules| rules.rules()).ok_or_else(|| {
            let kind = reference.kind.to_lowercase();
            format!("{kind}.rbac.authorization.k8s.io {:?} not found", reference.name)
        })
    }

    /// Describes the binding and one of its subjects as upstream does.
    pub(super) fn describe(&self, subject: usize) -> String {
        let (kind, name) = match &*self.namespace {
            "" => ("ClusterRoleBinding", self.name.to_string()),
            namespace => ("RoleBinding", format!("{}/{namespace}", self.name)),
        };
        let RoleRef { kind: role_kind, name: role, .. } = &self.binding.role_ref;
        let subject = self.binding.subjects.iter().flatten().nth(subject);
        let subject = subject.map_or_else(String::new, |subject| match subject.kind.as_str() {
            "ServiceAccount" => {
                let namespace = subject.namespace.as_deref().unwrap_or(&self.namespace);
                format!("{} {:?}", subject.kind, format!("{}/{namespace}", subject.name))
            }
            kind => format!("{kind} {:?}", subject.name),
        });
        format!("{kind} {name:?} of {role_kind} {role:?} to {subject}")
    }
}
