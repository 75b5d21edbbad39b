//! Which routes attach to which listeners, and how their rules are translated.

use serde_json::{Value, json};

use super::{Cluster, decode, forward};
use crate::gateway::EvaluatedRoute;
use crate::{Filter, PathMatch, ProblemKind};

fn with_gateway() -> Cluster {
    let mut cluster = Cluster::default();
    let texts = ["any HTTP 80", "hosts HTTP 80 *.a.io", "team HTTPS 443 b.io", "ssh TCP 22"];
    let spec = cluster.add_gateway("gate", &texts);
    spec["listeners"][0]["allowedRoutes"] = json!({});
    spec["listeners"][2]["allowedRoutes"]["namespaces"] =
        json!({"from": "Selector", "selector": {}});
    cluster
}

/// The listeners that a route attaches to at its first parent, or the reason why there are none.
fn attached(route: &EvaluatedRoute) -> String {
    match &route.parents[0].accepted {
        Ok(listeners) => listeners.join(" "),
        Err(reason) => reason.reason.to_owned(),
    }
}

fn with_rule(kind: &str, rule: Value) -> EvaluatedRoute {
    let spec = json!({"parentRefs": [{"name": "gate"}], "rules": [rule]});
    with_gateway().add_route(kind, "r", spec)
}

#[test]
fn routes_attach_to_allowed_listeners_with_matching_hostnames() {
    for (kind, name, parent, hostnames, expected) in [
        ("HTTPRoute", "infra/r", "gate", &[][..], "any hosts"),
        ("GRPCRoute", "team/r", "gate", &[], "hosts team"),
        ("HTTPRoute", "other/r", "gate", &["x.a.io"], "hosts"),
        ("HTTPRoute", "other/r", "gate", &["b.io"], "NoMatchingListenerHostname"),
        ("HTTPRoute", "other/r", "gate:any", &[], "NotAllowedByListeners"),
        ("TLSRoute", "infra/r", "gate", &["b.io"], "NotAllowedByListeners"),
        ("HTTPRoute", "infra/r", "gate:none", &[], "NoMatchingParent"),
        // A route attaches even to a listener that is not accepted.
        ("TCPRoute", "infra/r", "gate", &[], "ssh"),
    ] {
        let route = with_gateway().add_route(kind, name, forward(parent, hostnames, "web"));
        assert_eq!(attached(&route), expected, "{kind} {name} {parent} {hostnames:?}");
    }
    let foreign = json!({"parentRefs": [{"name": "other"}, {"kind": "Service", "name": "gate"}]});
    let route = with_gateway().add_route("HTTPRoute", "r", foreign);
    assert!(route.parents.is_empty() && route.problems.is_empty());
}

#[test]
fn listeners_of_a_set_are_not_those_of_its_gateway() {
    let mut cluster = with_gateway();
    cluster.add_set("set", "gate", &["extra HTTP 80 c.io"]);
    let parents = json!([
        {"name": "gate", "sectionName": "extra"},
        {"name": "set", "kind": "ListenerSet", "sectionName": "extra"},
    ]);
    let route = cluster.add_route("HTTPRoute", "r", json!({"parentRefs": parents}));
    assert_eq!(attached(&route), "NoMatchingParent");
    assert_eq!(route.parents[1].accepted, Ok(vec!["extra".to_owned()]));
    assert_eq!(route.parents[1].gateway.name, "gate");
}

#[test]
fn filter_that_changes_the_framing_is_reported() {
    let change = json!({"set": [{"name": "content-length", "value": "10"}]});
    let filter = json!({"type": "ResponseHeaderModifier", "responseHeaderModifier": change});
    let route = with_rule("HTTPRoute", json!({"filters": [filter]}));
    let messages: Vec<&str> = route.problems.iter().map(|it| it.message.as_str()).collect();
    assert_eq!(
        messages,
        ["spec.rules[0].filters: the proxy sets Content-Length itself, so the filter's change \
             of this header is ignored"]
    );
}

#[test]
fn route_with_an_unknown_filter_keeps_its_requests_and_fails_them() {
    let route = with_rule(
        "HTTPRoute",
        json!({
            "matches": [{"path": {"type": "PathPrefix", "value": "/admin"}}],
            "filters": [{"type": "ExtensionRef", "extensionRef": {"kind": "Login", "name": "x"}}],
            "backendRefs": [{"name": "web", "port": 80}],
            "retry": {"attempts": 2},
        }),
    );
    assert_eq!(attached(&route), "UnsupportedValue");
    let rule = &route.routes.rules[0];
    assert_eq!(rule.matches[0].path, PathMatch::prefix("/admin"));
    assert!(rule.backends.is_empty() && rule.filters.is_empty() && rule.is_missing_500);
    let messages: Vec<&str> = route.problems.iter().map(|it| it.message.as_str()).collect();
    assert_eq!(
        messages,
        [
            "Gateway gate does not serve this route: the filter ExtensionRef is not supported",
            "spec.rules[0].retry is not supported and is ignored"
        ]
    );
}

#[test]
fn http_rule_is_translated_for_old_and_new_agents_alike() {
    let rewrite = json!({"type": "URLRewrite", "urlRewrite": {"hostname": "in.io"}});
    let route = with_rule(
        "HTTPRoute",
        json!({
            "name": "shop",
            "matches": [{"path": {"type": "PathPrefix", "value": "/x/"}, "method": "GET"}],
            "filters": [rewrite],
            "timeouts": {"request": "0s", "backendRequest": "1500ms"},
            "backendRefs": [{"name": "nonexistent", "port": 80}],
        }),
    );
    assert_eq!(route.unresolved_refs.unwrap().reason, "BackendNotFound");
    assert_eq!(route.problems[0].kind, ProblemKind::Missing);
    assert_eq!(route.routes.extended, None);
    let rule = &route.routes.rules[0];
    assert_eq!(rule.name.as_deref(), Some("shop"));
    assert_eq!(rule.matches[0].path, PathMatch::Prefix("/x".into()));
    assert_eq!(rule.matches[0].method.as_deref(), Some("GET"));
    let timeouts = (rule.timeout_ms, rule.request_timeout_ms, rule.backend_timeout_ms);
    assert_eq!(timeouts, (1500, Some(0), Some(1500)));
    assert_eq!(rule.filters, [decode::<Filter>(&rewrite)]);
    assert_eq!(rule.backends[0].service, "nonexistent", "the Service may be created later");
}

#[test]
fn old_agents_get_no_rule_that_they_would_serve_wrongly() {
    let backends = json!([{"name": "web", "port": 80}]);
    let cors = json!([{"type": "CORS", "cors": {"allowOrigins": ["*"], "maxAge": 7}}]);
    let route = with_rule("HTTPRoute", json!({"filters": cors, "backendRefs": backends}));
    assert!(route.routes.rules[0].backends.is_empty());
    let complete = &route.routes.effective_rules()[0];
    assert_eq!(complete.filters[0].cors.as_ref().unwrap().max_age, Some(7));

    let header = json!({"headers": [{"type": "RegularExpression", "name": "v", "value": "1|2"}]});
    for (kind, rule) in [("GRPCRoute", json!({})), ("HTTPRoute", json!({"matches": [header]}))] {
        let routes = with_rule(kind, rule).routes;
        assert_eq!((routes.rules.len(), routes.effective_rules().len()), (0, 1), "{kind}");
    }

    let mut cluster = Cluster::default();
    cluster.add_gateway("own", &["a HTTP 80"])["addresses"] = json!([{"value": "192.0.2.9"}]);
    cluster.add_gateway("shared", &["a HTTP 80", "b HTTP 8080", "c HTTPS 443"])["tls"] =
        json!({"frontend": {"default": super::validation("ca")}});
    let spec = json!({"parentRefs": [{"name": "own"}, {"name": "shared"}], "rules": [{}]});
    let routes = cluster.add_route("HTTPRoute", "r", spec).routes;
    assert_eq!(json!(routes.rules[0].listeners), json!([{"secure": false, "host": "any"}]));
    assert_eq!(routes.effective_rules()[0].listeners.len(), 4);
}

#[test]
fn unusable_regular_expressions_reject_the_route() {
    let is_accepted = |expression: &str, n_matches: usize| {
        let matches =
            vec![json!({"path": {"type": "RegularExpression", "value": expression}}); n_matches];
        let route = with_rule("HTTPRoute", json!({"matches": matches}));
        assert_eq!(route.parents[0].accepted.is_ok(), !route.routes.effective_rules().is_empty());
        route.parents[0].accepted.is_ok()
    };
    assert!(is_accepted("/v[0-9]+/.*", 256) && !is_accepted("/v[0-9]+/.*", 257));
    assert!(is_accepted("/a{1000}", 8) && !is_accepted("/a{1000}", 9));
    assert!(!is_accepted("/(?!public)", 1));
}

#[test]
fn route_beyond_the_size_limit_is_not_accepted() {
    let mut cluster = Cluster::default();
    let texts: Vec<String> =
        (1..=65).map(|port| format!("l{port} Passthrough {}", 100 + port)).collect();
    cluster.add_gateway("gate", &texts.iter().map(String::as_str).collect::<Vec<_>>());
    let hosts: Vec<String> = (0..1024).map(|idx| format!("h{idx}.io")).collect();
    let mut spec = forward("gate", &[], "web");
    spec["hostnames"] = json!(hosts);
    let route = cluster.add_route("TLSRoute", "r", spec);
    assert_eq!(attached(&route), "UnsupportedValue");
    assert_eq!(route.problems[0].kind, ProblemKind::TooLarge);
    assert!(route.routes.effective_rules().is_empty());
}
