//! The `authorizer` variable. An expression builds an authorization check call by call, and an
//! [`Authorizer`] decides it.

use std::fmt;
use std::sync::Arc;

/// Decides the authorization checks of expressions.
pub trait Authorizer: fmt::Debug + Send + Sync {
    fn decide(&self, check: &Check) -> Decision;
}

/// The attributes of an authorization check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Check {
    /// The ServiceAccount (namespace, name) to check; `None` for the user of the request.
    pub service_account: Option<(String, String)>,
    pub verb: String,
    /// The path of a non-resource check. The remaining fields describe a resource check.
    pub path: Option<String>,
    pub group: String,
    pub resource: String,
    pub subresource: String,
    pub namespace: String,
    pub name: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Decision {
    pub is_allowed: bool,
    pub reason: String,
    /// An error that occurred while deciding.
    pub error: Option<String>,
}

/// The value of an authorizer expression at any stage: the authorizer, a partial check, or a
/// decision.
#[derive(Debug, Clone)]
pub struct Authz<'a> {
    pub(super) authorizer: &'a dyn Authorizer,
    pub(super) stage: Stage,
    pub(super) check: Arc<Check>,
}

#[derive(Debug, Clone)]
pub(super) enum Stage {
    Authorizer,
    Path,
    Group,
    Resource,
    Decision(Arc<Decision>),
}

impl<'a> Authz<'a> {
    /// The value of `authorizer`.
    pub fn new(authorizer: &'a dyn Authorizer) -> Self {
        Self { authorizer, stage: Stage::Authorizer, check: Arc::default() }
    }

    /// The value of `authorizer.requestResource`: a resource check that only lacks its verb.
    pub fn resource(authorizer: &'a dyn Authorizer, check: Check) -> Self {
        Self { authorizer, stage: Stage::Resource, check: Arc::new(check) }
    }

    pub(super) fn next(&self, stage: Stage, change: impl FnOnce(&mut Check)) -> Self {
        let mut check = (*self.check).clone();
        change(&mut check);
        Self { authorizer: self.authorizer, stage, check: Arc::new(check) }
    }

    pub(super) fn type_name(&self) -> &'static str {
        match self.stage {
            Stage::Authorizer => "kubernetes.authorization.Authorizer",
            Stage::Path => "kubernetes.authorization.PathCheck",
            Stage::Group => "kubernetes.authorization.GroupCheck",
            Stage::Resource => "kubernetes.authorization.ResourceCheck",
            Stage::Decision(_) => "kubernetes.authorization.Decision",
        }
    }
}
