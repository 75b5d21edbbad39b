//! Kubernetes' authorizer library:
//! `authorizer.group('apps').resource('deployments').check('create').allowed()`.

use std::sync::Arc;

use super::overload::{CallContext, Overload, member, no_such_overload};
use crate::authorizer::{Check, Decision, Stage};
use crate::error::EvalError;
use crate::value::{EvalResult, Value};

/// Upstream's cost of an authorization check.
const CHECK_UNITS: u64 = 350_000;

pub(super) fn table() -> Vec<Overload> {
    vec![
        member("path", "authorizer, string", "path", |args, _| {
            step(args, Some(Stage::Path), |check, path| check.path = Some(path))
        }),
        member("group", "authorizer, string", "group", |args, _| {
            step(args, Some(Stage::Group), |check, group| check.group = group)
        }),
        member("serviceAccount", "authorizer, string, string", "authorizer", service_account),
        member("resource", "group, string", "resource", |args, _| {
            step(args, Some(Stage::Resource), |check, resource| check.resource = resource)
        }),
        member("subresource", "resource, string", "resource", |args, _| {
            step(args, None, |check, subresource| check.subresource = subresource)
        }),
        member("namespace", "resource, string", "resource", |args, _| {
            step(args, None, |check, namespace| check.namespace = namespace)
        }),
        member("name", "resource, string", "resource", |args, _| {
            step(args, None, |check, name| check.name = name)
        }),
        // Selectors are ignored. They only narrow a check, so ignoring them never allows too much.
        member("fieldSelector", "resource, string", "resource", |args, _| {
            step(args, None, |_, _| {})
        }),
        member("labelSelector", "resource, string", "resource", |args, _| {
            step(args, None, |_, _| {})
        }),
        member("check", "path, string", "decision", check),
        member("check", "resource, string", "decision", check),
        member("allowed", "decision", "bool", |args, _| {
            decision_field(args, |decision| Value::Bool(decision.is_allowed))
        }),
        member("reason", "decision", "string", |args, _| {
            decision_field(args, |decision| Value::string(decision.reason.clone()))
        }),
        member("errored", "decision", "bool", |args, _| {
            decision_field(args, |decision| Value::Bool(decision.error.is_some()))
        }),
        member("error", "decision", "string", |args, _| {
            decision_field(args, |decision| {
                Value::string(decision.error.clone().unwrap_or_default())
            })
        }),
    ]
}

fn step<'a>(
    args: &[Value<'a>],
    stage: Option<Stage>,
    change: fn(&mut Check, String),
) -> EvalResult<'a> {
    let [Value::Authz(authz), Value::String(text)] = args else {
        return no_such_overload();
    };
    let stage = stage.unwrap_or_else(|| authz.stage.clone());
    let next = authz.next(stage, |check| change(check, text.to_string()));
    Ok(Value::Authz(next))
}

fn service_account<'a>(args: &[Value<'a>], _: &mut CallContext<'_>) -> EvalResult<'a> {
    let [Value::Authz(authz), Value::String(namespace), Value::String(name)] = args else {
        return no_such_overload();
    };
    if name.is_empty() || namespace.is_empty() {
        return Err(EvalError::failed("Invalid service account name or namespace"));
    }
    let account = (namespace.to_string(), name.to_string());
    let next = authz.next(Stage::Authorizer, |check| check.service_account = Some(account));
    Ok(Value::Authz(next))
}

fn check<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let [Value::Authz(authz), Value::String(verb)] = args else {
        return no_such_overload();
    };
    context.budget.charge(CHECK_UNITS)?;
    let mut check = (*authz.check).clone();
    check.verb = verb.to_string();
    let decision = authz.authorizer.decide(&check);
    let stage = Stage::Decision(Arc::new(decision));
    Ok(Value::Authz(authz.next(stage, |_| {})))
}

fn decision_field<'a>(args: &[Value<'a>], get: fn(&Decision) -> Value<'static>) -> EvalResult<'a> {
    match args {
        [Value::Authz(authz)] => match &authz.stage {
            Stage::Decision(decision) => Ok(get(decision)),
            _ => no_such_overload(),
        },
        _ => no_such_overload(),
    }
}
