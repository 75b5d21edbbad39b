//! Kubernetes' URL library. It only accepts absolute URLs and absolute paths, like upstream's `url.ParseRequestURI`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::overload::{CallContext, Overload, charge_read, global, member, no_such_overload};
use crate::error::EvalError;
use crate::value::{EvalResult, Value};

/// A temporary scheme to parse absolute paths, which no real URL has.
const NO_SCHEME: &str = "kontiki-path";

pub(super) fn table() -> Vec<Overload> {
    vec![
        global("url", "string", "url", |args, context| match args {
            [Value::String(text)] => {
                charge_read(context, text)?;
                parse(text).map(|url| Value::Url(Arc::new(url)))
            }
            _ => no_such_overload(),
        }),
        global("isURL", "string", "bool", |args, context| match args {
            [Value::String(text)] => {
                charge_read(context, text)?;
                Ok(Value::Bool(parse(text).is_ok()))
            }
            _ => no_such_overload(),
        }),
        member("getScheme", "url", "string", |args, context| {
            part(args, context, |url| scheme(url).to_owned())
        }),
        member("getHost", "url", "string", |args, context| {
            part(args, context, |url| match url.port() {
                Some(port) => format!("{}:{port}", url.host_str().unwrap_or_default()),
                None => url.host_str().unwrap_or_default().to_owned(),
            })
        }),
        member("getHostname", "url", "string", |args, context| {
            part(args, context, |url| {
                let host = url.host_str().unwrap_or_default();
                host.trim_start_matches('[')
                    .trim_end_matches(']')
                    .to_owned()
            })
        }),
        member("getPort", "url", "string", |args, context| {
            part(args, context, |url| {
                url.port().map_or_else(String::new, |port| port.to_string())
            })
        }),
        member("getEscapedPath", "url", "string", |args, context| {
            part(args, context, |url| url.path().to_owned())
        }),
        member("getQuery", "url", "map(string, list(string))", query),
    ]
}

fn scheme(url: &url::Url) -> &str {
    match url.scheme() {
        NO_SCHEME => "",
        scheme => scheme,
    }
}

fn parse(text: &str) -> Result<url::Url, EvalError> {
    let absolute = if text.starts_with('/') {
        format!("{NO_SCHEME}:{text}")
    } else {
        text.to_owned()
    };
    let failed = |reason: &str| {
        EvalError::failed(format!(
            "URL parse error during conversion from string: parse {text:?}: {reason}"
        ))
    };
    if text.is_empty() {
        return Err(failed("empty url"));
    }
    if text.contains(' ') || text.chars().any(|c| c.is_control()) {
        return Err(failed("invalid character in URL"));
    }
    url::Url::parse(&absolute).map_err(|_| failed("invalid URI for request"))
}

fn part<'a>(
    args: &[Value<'a>],
    context: &mut CallContext<'_>,
    get: fn(&url::Url) -> String,
) -> EvalResult<'a> {
    match args {
        [Value::Url(url)] => {
            charge_read(context, url.as_str())?;
            Ok(Value::string(get(url)))
        }
        _ => no_such_overload(),
    }
}

fn query<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let [Value::Url(url)] = args else {
        return no_such_overload();
    };
    charge_read(context, url.as_str())?;
    let mut found: BTreeMap<String, Vec<Value<'a>>> = BTreeMap::new();
    for (key, value) in url.query_pairs() {
        let values = found.entry(key.into_owned()).or_default();
        values.push(Value::string(value.into_owned()));
    }
    let entries = found
        .into_iter()
        .map(|(key, values)| (Value::string(key), Value::list(values)));
    Ok(Value::map(entries.collect()))
}
