//! Evaluates CEL expressions about a request: match conditions, and the variables that are
//! available to all admission expressions.

use std::fmt;

use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_base::resources;
use kontiki_cel::{
    Authorizer, Authz, Budget, Check, Decision, EvalError, Program, Type, Value as Cel, Variables,
};
use kontiki_policy::rbac::RequestAttributes;
use kontiki_scheme::kind::Subresource;
use serde_json::Value;

use super::Request;
use super::matching::{name_of, namespace_of};
use super::review::{Versioned, request_json};
use crate::authn::service_accounts;
use crate::authz::{self, Attributes};
use crate::request::User;
use crate::server::ApiServer;

/// Conditions that all have to hold.
#[derive(Debug, Default)]
pub(super) struct Conditions(Vec<Condition>);

#[derive(Debug)]
struct Condition {
    source: String,
    /// The compiled expression, or its compilation error.
    program: Result<Program, String>,
}

impl Conditions {
    /// Compiles a `matchConditions` list.
    pub(super) fn new(conditions: &Value, environment: &kontiki_cel::Environment) -> Self {
        let compiled = items(conditions).iter().map(|condition| {
            let source = text(&condition["expression"]);
            let program = kontiki_cel::admission::compile_condition(source, environment);
            Condition {
                source: source.to_owned(),
                program: program.map_err(|error| format!("compilation error: {error}")),
            }
        });
        Self(compiled.collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether all conditions are true. A false one decides the result even if others failed to
    /// evaluate.
    pub(super) fn evaluate_all<'a>(&'a self, variables: &Variables<'a>) -> Result<bool, String> {
        let mut budget = Budget::new(kontiki_cel::MATCH_CONDITIONS_UNITS);
        let mut errors = Vec::new();
        for condition in &self.0 {
            match condition.evaluate(variables, &mut budget) {
                Ok(true) => {}
                Ok(false) => return Ok(false),
                Err(error) => errors.push(error),
            }
        }
        match errors.as_slice() {
            [] => Ok(true),
            errors => Err(authz::rbac::aggregate_errors(errors)),
        }
    }
}

impl Condition {
    fn evaluate<'a>(
        &'a self,
        variables: &Variables<'a>,
        budget: &mut Budget,
    ) -> Result<bool, String> {
        let program = self.program.as_ref().map_err(Clone::clone)?;
        let evaluated = evaluate_limited(budget, |part| program.evaluate_bool(variables, part));
        evaluated
            .map_err(|error| format!("expression '{}' resulted in error: {error}", self.source))
    }
}

/// Evaluates one expression within its own cost limit and the remaining total one.
pub(super) fn evaluate_limited<T>(
    budget: &mut Budget,
    evaluate: impl FnOnce(&mut Budget) -> Result<T, EvalError>,
) -> Result<T, EvalError> {
    let mut part = budget.sub_budget(kontiki_cel::PER_CALL_UNITS);
    let value = evaluate(&mut part);
    budget.deduct(kontiki_cel::PER_CALL_UNITS, &part);
    value
}

/// Owns the data that the CEL variables of a request borrow.
pub(super) struct VariableSource<'a> {
    request: Value,
    namespace: Option<Value>,
    versioned: &'a Versioned<'a>,
    authorizer: CelAuthorizer<'a>,
    check: Check,
}

impl<'a> VariableSource<'a> {
    /// `with_namespace` also reads the Namespace object, for `namespaceObject`.
    pub(super) fn new(
        request: &Request<'a>,
        versioned: &'a Versioned<'a>,
        with_namespace: bool,
    ) -> Self {
        let new = versioned.new.as_deref();
        let namespace = namespace_of(request, new);
        let check = Check {
            group: request.target.kind.group().to_owned(),
            resource: request.target.kind.plural().to_owned(),
            subresource: request.target.subresource.map_or("", Subresource::name).to_owned(),
            namespace: namespace.to_owned(),
            name: name_of(request, new).to_owned(),
            ..Check::default()
        };
        let found = (with_namespace && request.target.kind.namespaced())
            .then(|| request.server.store().snapshot().find(resources::NAMESPACES, "", namespace));
        Self {
            request: Value::Object(request_json(request, versioned)),
            namespace: found.flatten().map(|namespace| namespace.value()),
            versioned,
            authorizer: CelAuthorizer { server: request.server, user: &request.context.user },
            check,
        }
    }

    /// The variables that all admission expressions can use.
    pub(super) fn variables<'s>(&'s self, request_type: &'s Type) -> Variables<'s> {
        let object = |object: Option<&'s Value>| object.map_or(Cel::Null, Cel::from_json);
        let check = Authz::resource(&self.authorizer, self.check.clone());
        Variables::new()
            .with("object", object(self.versioned.new.as_deref()))
            .with("oldObject", object(self.versioned.old.as_deref()))
            .with("request", Cel::from_typed_json(&self.request, request_type))
            .with("namespaceObject", object(self.namespace.as_ref()))
            .with("authorizer", Cel::Authz(Authz::new(&self.authorizer)))
            .with("authorizer.requestResource", Cel::Authz(check))
    }
}

/// Backs the CEL variable `authorizer`. Authorizes the request's user, or a ServiceAccount that the
/// expression names.
struct CelAuthorizer<'a> {
    server: &'a ApiServer,
    user: &'a User,
}

impl fmt::Debug for CelAuthorizer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CelAuthorizer")
    }
}

impl Authorizer for CelAuthorizer<'_> {
    fn decide(&self, check: &Check) -> Decision {
        let account = check.service_account.as_ref();
        let account = account.map(|(namespace, name)| account_user(namespace, name));
        let attributes = Attributes {
            user: account.as_ref().unwrap_or(self.user),
            namespace: &check.namespace,
            ask: RequestAttributes {
                verb: &check.verb,
                group: &check.group,
                resource: &check.resource,
                subresource: &check.subresource,
                name: &check.name,
                path: check.path.as_deref(),
            },
            node_name: None,
        };
        match self.server.decide(&attributes) {
            authz::Decision::Allow(message) => {
                Decision { is_allowed: true, reason: message.to_string(), error: None }
            }
            authz::Decision::NoOpinion(reason) => Decision { reason, ..Decision::default() },
        }
    }
}

fn account_user(namespace: &str, name: &str) -> User {
    let mut groups = service_accounts::groups(namespace);
    groups.push("system:authenticated".to_owned());
    User { name: service_accounts::username(namespace, name), groups, ..User::default() }
}
