//! Expands the templates of a policy for one request.

use std::borrow::Cow;

use http::uri::PathAndQuery;
use kontiki_routes::MatchedRule;
use kontiki_routes::template::{Part, Variable, parts};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_encode};

use crate::head::Head;

/// The bytes that must be encoded when decoded text goes back into a path.
const IN_PATH: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');
/// The bytes that must be encoded in the value of a query parameter.
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

pub struct Variables<'a> {
    pub head: &'a Head,
    pub matched: &'a MatchedRule,
}

impl Variables<'_> {
    pub fn expand(&self, template: &str) -> String {
        let mut text = String::new();
        for part in parts(template) {
            match part {
                Part::Text(literal) => text.push_str(literal),
                Part::Variable(variable) => {
                    let encoding = if text.contains('?') { IN_QUERY } else { IN_PATH };
                    text.push_str(&self.value(variable, encoding));
                }
                // Only a control plane that is newer than this agent sends unknown variables.
                Part::Unknown(_) => {}
            }
        }
        text
    }

    /// The result of the policy's rewrite target, if it applies. As in nginx, the request's query
    /// is appended unless the target ends with `?`.
    pub fn rewritten_url(&self) -> Option<String> {
        self.matched.captures.as_ref()?;
        let target = self.matched.policy.as_ref()?.rewrite_target.as_deref()?;
        if let Some(target) = target.strip_suffix('?') {
            return Some(self.expand(target));
        }
        let mut url = self.expand(target);
        if let Some(query) = self.head.parts.uri.query() {
            url.push(if url.contains('?') { '&' } else { '?' });
            url.push_str(query);
        }
        Some(url)
    }

    /// Values that are not part of a URL yet are encoded, so that they cannot add a query or a
    /// parameter.
    fn value(&self, variable: Variable<'_>, encoding: &'static AsciiSet) -> Cow<'_, str> {
        let Head { parts, origin, host, .. } = self.head;
        let request_uri = parts.uri.path_and_query().map_or("/", PathAndQuery::as_str);
        let backend = self.matched.rule.backends.first();
        match variable {
            Variable::Capture(idx) => {
                let capture = self.matched.captures.as_ref().and_then(|all| all.get(idx));
                percent_encode(capture.map_or(&[], Vec::as_slice), encoding).into()
            }
            Variable::Host => host.into(),
            Variable::Authority => self.head.host_and_port().into(),
            Variable::Scheme => origin.scheme().into(),
            Variable::Method => parts.method.as_str().into(),
            Variable::RequestUri => request_uri.into(),
            Variable::EscapedRequestUri => percent_encode(request_uri.as_bytes(), IN_QUERY).into(),
            Variable::Path => parts.uri.path().into(),
            Variable::Query => parts.uri.query().unwrap_or_default().into(),
            Variable::QueryMark => parts.uri.query().map_or("", |_| "?").into(),
            Variable::ClientAddress => origin.address.to_string().into(),
            Variable::Header(name) => {
                let value = parts.headers.get(name.replace('_', "-"));
                percent_encode(value.map_or(&[], |it| it.as_bytes()), encoding).into()
            }
            Variable::Namespace => backend.map_or("", |it| &it.namespace).into(),
            Variable::Service => backend.map_or("", |it| &it.service).into(),
        }
    }
}
