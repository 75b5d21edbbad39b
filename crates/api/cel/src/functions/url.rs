//! Kubernetes' URL library. It only accepts absolute URLs and absolute paths.

use std::sync::Arc;

use super::overload::{CallContext, Overload, charge_read, global, member, no_such_overload};
use crate::error::EvalError;
use crate::url::{Url, is_request_uri};
use crate::value::{EvalResult, Value};

pub(super) fn table() -> Vec<Overload> {
    vec![
        global("url", "string", "url", parse),
        global("isURL", "string", "bool", |args, context| match args {
            [Value::String(text)] => {
                charge_read(context, text)?;
                Ok(Value::Bool(is_request_uri(text)))
            }
            _ => no_such_overload(),
        }),
        member("getScheme", "url", "string", |args, context| {
            part(args, context, |url| url.scheme.clone())
        }),
        member("getHost", "url", "string", |args, context| {
            part(args, context, |url| url.host.clone())
        }),
        member("getHostname", "url", "string", |args, context| {
            part(args, context, |url| url.hostname_and_port().0.to_owned())
        }),
        member("getPort", "url", "string", |args, context| {
            part(args, context, |url| url.hostname_and_port().1.to_owned())
        }),
        member("getEscapedPath", "url", "string", |args, context| {
            part(args, context, Url::escaped_path)
        }),
        member("getQuery", "url", "map(string, list(string))", query),
    ]
}

fn parse<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let [Value::String(text)] = args else {
        return no_such_overload();
    };
    charge_read(context, text)?;
    match Url::parse(text) {
        Ok(url) => Ok(Value::Url(Arc::new(url))),
        Err(error) => Err(EvalError::failed(format!(
            "URL parse error during conversion from string: {error}"
        ))),
    }
}

fn part<'a>(
    args: &[Value<'a>],
    context: &mut CallContext<'_>,
    get: fn(&Url) -> String,
) -> EvalResult<'a> {
    let [Value::Url(url)] = args else {
        return no_such_overload();
    };
    context.budget.charge_tenths(url.n_bytes() as u64)?;
    Ok(Value::string(get(url)))
}

fn query<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let [Value::Url(url)] = args else {
        return no_such_overload();
    };
    context.budget.charge_tenths(url.n_bytes() as u64)?;
    let entries = url.parameters().into_iter().map(|(key, values)| {
        let values = values.into_iter().map(Value::string);
        (Value::string(key), Value::list(values.collect()))
    });
    Ok(Value::map(entries.collect()))
}
