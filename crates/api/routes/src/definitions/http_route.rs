//! The schema of HTTPRoute.

use serde_json::{Value, json};

use super::schema::{
    Fields, atomic, bounded_string, enum_string, keyed, list_of, non_empty, object, rules, section,
    string, with,
};
use super::{filters, route};

pub const METHODS: [&str; 9] =
    ["GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"];

/// The top-level fields of HTTPRoute.
pub fn fields() -> Fields {
    let match_all = json!([{"path": {"type": "PathPrefix", "value": "/"}}]);
    let list = non_empty(route::matching_rules(rule(&match_all)));
    let spec = fields! {
        "hostnames": route::hostnames(),
        "rules": with(list, json!({"default": [{"matches": match_all}]})),
    };
    route::fields(&[], spec)
}

fn rule(match_all: &Value) -> Value {
    let matches = atomic(list_of(
        "The rule applies if any of these matches. If empty, it always applies.",
        64,
        request_match(),
    ));
    let duration = |description| {
        with(string(description), json!({"pattern": "^([0-9]{1,5}(h|m|s|ms)){1,4}$"}))
    };
    let timeouts = object! {
        "Timeouts, such as 10s.";
        "request": duration("The timeout of the whole request."),
        "backendRequest": duration("The timeout of one attempt to reach a backend."),
    };
    let timeouts = rules(
        timeouts,
        &[(
            "!has(self.request) || !has(self.backendRequest) || duration(self.request) == duration('0s') \
             || duration(self.backendRequest) <= duration(self.request)",
            "backendRequest must not be longer than request",
        )],
    );
    let rule = object! {
        "Matches requests, and filters and forwards them.";
        "name": section("A name that is unique within the route."),
        "matches": with(matches, json!({"default": match_all})),
        "filters": filters::http(),
        "backendRefs": route::backends(Some(filters::http())),
        "timeouts": timeouts,
    };
    let one_prefix = "size(self.matches) == 1 && has(self.matches[0].path) && self.matches[0].path.type == 'PathPrefix'";
    let replaces_prefix = |owner: &str| {
        format!(
            "has({owner}.filters) && {owner}.filters.exists(f, \
             (has(f.requestRedirect) && has(f.requestRedirect.path) && f.requestRedirect.path.type == 'ReplacePrefixMatch') || \
             (has(f.urlRewrite) && has(f.urlRewrite.path) && f.urlRewrite.path.type == 'ReplacePrefixMatch'))"
        )
    };
    let own = replaces_prefix("self");
    let of_backend = replaces_prefix("b");
    let prefix = format!(
        "({one_prefix}) || !(({own}) || (has(self.backendRefs) && self.backendRefs.exists(b, {of_backend})))"
    );
    rules(
        rule,
        &[
            (
                "!has(self.backendRefs) || size(self.backendRefs) == 0 || !has(self.filters) || \
                 !self.filters.exists(f, has(f.requestRedirect))",
                "a rule with a RequestRedirect filter must not have backendRefs",
            ),
            (prefix.as_str(), "ReplacePrefixMatch requires exactly one match, of type PathPrefix"),
        ],
    )
}

fn request_match() -> Value {
    let path = object! {
        "A condition on the path.";
        "type": enum_string("How the path is compared.", &["Exact", "PathPrefix", "RegularExpression"], Some("PathPrefix")),
        "value": with(bounded_string("The path, prefix or expression.", 0, 1024), json!({"default": "/"})),
    };
    let is_path = |condition: &str| format!("self.type == 'RegularExpression' || {condition}");
    let absolute = is_path("self.value.startsWith('/')");
    let plain = is_path("!self.value.matches('//|/[.]{1,2}(/|$)|%2[fF]|#')");
    let valid =
        is_path("self.value.matches('^([-A-Za-z0-9/._~!$&\\'()*+,;=:@]|%[0-9a-fA-F]{2})+$')");
    let path = rules(
        path,
        &[
            (absolute.as_str(), "the path must begin with /"),
            (plain.as_str(), "the path must not contain //, /./, /../, %2f or #"),
            (
                valid.as_str(),
                "the path must contain only valid URL characters; percent-encode any others",
            ),
        ],
    );
    let query = list_of(
        "Query parameters that must have these values.",
        16,
        route::condition("A query parameter.", 1024),
    );
    object! {
        "Conditions that must all hold.";
        "path": with(path, json!({"default": {"type": "PathPrefix", "value": "/"}})),
        "headers": route::header_conditions(),
        "queryParams": keyed(query, "name"),
        "method": enum_string("The method.", &METHODS, None),
    }
}
