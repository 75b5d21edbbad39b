//! Tests of which backend the routing table finds for a request.

use k8s_openapi::api::networking::v1::Ingress;
use serde_json::{Value, json};

use super::*;
use crate::ingress::tests::FakeResolver;
use crate::{Filter, FixedResponse, Header, Match, PathMatch, Rule, ingress};

/// The routes of an Ingress with paths like `host type path service`; the host `-` means none.
pub(crate) fn ingress(default: &str, paths: &[&str]) -> Routes {
    let rules = paths.iter().map(|line| {
        let words: Vec<&str> = line.split(' ').collect();
        json!({"host": words[0].trim_matches('-'), "http": {"paths": [{
            "pathType": words[1], "path": words[2],
            "backend": {"service": {"name": words[3], "port": {"number": 80}}},
        }]}})
    });
    let mut spec = json!({"rules": rules.collect::<Vec<Value>>()});
    if !default.is_empty() {
        spec["defaultBackend"] = json!({"service": {"name": default, "port": {"name": "http"}}});
    }
    let ingress: Ingress = serde_json::from_value(json!({"spec": spec})).unwrap();
    ingress::translate(&ingress, ingress::Claim::Own, &FakeResolver).routes
}

fn request(text: &str) -> (String, Parts) {
    let (method, rest) = text.split_once(' ').unwrap();
    let (host, path) = rest.split_at(rest.find('/').unwrap());
    let request = http::Request::builder().method(method).uri(path);
    (host.to_owned(), request.body(()).unwrap().into_parts().0)
}

/// The Service that gets a request, or `none`.
pub(crate) fn service(table: &Table, text: &str) -> String {
    let (host, parts) = request(text);
    let found = table.find(false, &host, &parts);
    let backend = found.as_ref().and_then(|found| found.rule.backends.first());
    backend.map_or("none", |backend| backend.service.as_str()).to_owned()
}

#[test]
fn paths_match_by_segment_and_the_longest_wins() {
    let routes = ingress(
        "",
        &[
            "a.io Prefix / root",
            "a.io Prefix /foo foo",
            "a.io Prefix /foo/bar/ bar",
            "a.io Exact /foo exact",
            "a.io ImplementationSpecific /impl impl",
        ],
    );
    let table = Table::new([("x", &routes)]);
    for (path, expected) in [
        ("/", "root"),
        ("/foo", "exact"),
        ("/foo/", "foo"),
        ("/foobar", "root"),
        ("/foo/barb", "foo"),
        ("/foo/bar", "bar"),
        ("/foo/bar/x?q=/", "bar"),
        ("/impl/x", "impl"),
    ] {
        let found = service(&table, &format!("GET a.io{path}"));
        assert_eq!(found, expected, "{path}");
    }
    assert_eq!(service(&table, "GET b.io/"), "none");
    let (host, parts) = request("GET a.io/foo/bar/x");
    assert_eq!(table.find(true, &host, &parts).unwrap().prefix_bytes, 8);
}

#[test]
fn hosts_take_precedence_and_default_backends_come_last() {
    let one =
        ingress("fallback", &["a.io Prefix /a exact", "*.a.io Prefix / wild", "- Prefix /any any"]);
    let table = Table::new([("x", &one)]);
    for (request, expected) in [
        ("GET a.io/a", "exact"),
        ("GET a.io/any", "fallback"),
        ("GET b.a.io/a", "wild"),
        ("GET c.b.a.io/any", "any"),
        ("GET c.b.a.io/", "fallback"),
    ] {
        assert_eq!(service(&table, request), expected, "{request}");
    }
    let other = ingress("", &["b.io Prefix /b b"]);
    let table = Table::new([("x", &one), ("y", &other)]);
    assert_eq!(service(&table, "GET b.io/x"), "fallback", "a default backend applies to all hosts");
}

#[test]
fn older_object_wins_between_equal_rules() {
    let routes = |created: &str, name: &str| Routes {
        created: created.into(),
        ..ingress("", &[&format!("a.io Prefix / {name}")])
    };
    let old = routes("2026-01-01", "old");
    let new = routes("2026-01-02", "new");
    let table = Table::new([("a", &new), ("b", &old)]);
    assert_eq!(service(&table, "GET a.io/"), "old");
    let table = Table::new([("b", &new), ("a", &new)]);
    assert_eq!(service(&table, "GET a.io/"), "new");
}

#[test]
fn methods_headers_and_queries_narrow_a_path() {
    let named = |name: &str, value: &str| Header { name: name.into(), value: value.into() };
    let base = Match::for_path(PathMatch::prefix("/"));
    let edited = |edit: &dyn Fn(&mut Match)| {
        let mut edited = base.clone();
        edit(&mut edited);
        edited
    };
    let rule = |host: &str, service: &str, request_match: Match| Rule {
        listeners: vec![Listener::shared(false, Host::Any)],
        hosts: vec![Host::from_gateway(host)],
        matches: vec![request_match],
        filters: vec![Filter::default()],
        backends: vec![crate::Backend { service: service.into(), ..Default::default() }],
        ..Rule::default()
    };
    let query = edited(&|it| it.query = vec![named("q", "a b")]);
    let headers = edited(&|it| it.headers = vec![named("x-v", "2")]);
    let method = |name: &str| edited(&|it| it.method = Some(name.into()));
    let path = edited(&|it| it.path = PathMatch::prefix("/long"));
    let routes = Routes {
        rules: vec![
            rule("*.io", "plain", base.clone()),
            rule("*.io", "query", query),
            rule("*.io", "headers", headers),
            rule("*.io", "post", method("POST")),
            rule("*.io", "path", path),
            rule("a.io", "host", method("PUT")),
        ],
        ..Routes::default()
    };
    let table = Table::new([("x", &routes)]);
    let with = |text: &str, header: Option<&str>| {
        let (host, mut parts) = request(text);
        if let Some(value) = header {
            parts.headers.insert("X-V", value.parse().unwrap());
        }
        let found = table.find(false, &host, &parts).unwrap();
        found.rule.backends[0].service.clone()
    };
    assert_eq!(
        with("GET a.io/", None),
        "plain",
        "a less specific hostname matches if the exact one has no matching rule"
    );
    assert_eq!(with("PUT a.io/long", None), "host");
    assert_eq!(with("GET b.a.io/?q=a+b", None), "query");
    assert_eq!(with("GET a.io/?q=x&q=a%20b", None), "plain");
    assert_eq!(with("GET a.io/?q=a%20b", Some("2")), "headers");
    assert_eq!(with("GET a.io/", Some("3")), "plain");
    assert_eq!(with("POST a.io/", Some("2")), "post");
    assert_eq!(with("POST a.io/long/", Some("2")), "path");
}

#[test]
fn fixed_response_takes_its_path_and_nothing_else() {
    let token = "/.well-known/acme-challenge/token";
    let response =
        FixedResponse { status: 200, content_type: "text/plain".into(), body: "key".into() };
    let rule = Rule {
        listeners: vec![Listener::shared(false, Host::from_ingress("x.a.io"))],
        matches: vec![Match::for_path(PathMatch::Exact(token.into()))],
        response: Some(response.clone()),
        ..Rule::default()
    };
    let challenge = Routes::new("2026-01-01".into(), vec![rule]);
    assert!(challenge.rules.is_empty(), "old agents would answer with an error");
    let site = ingress("", &["*.a.io Prefix / site", &format!("*.a.io Exact {token} older")]);
    let table = Table::new([("d/Ingress/site", &site), ("d/Challenge/x", &challenge)]);
    let (host, parts) = request(&format!("GET x.a.io{token}"));
    let found = table.find(false, &host, &parts).unwrap();
    assert_eq!((found.rule.response.as_ref(), found.port), (Some(&response), 80));
    assert_eq!(found.source.kind, "Challenge");
    assert_eq!(service(&table, "GET x.a.io/"), "site");
    assert_eq!(service(&table, &format!("GET y.a.io{token}")), "older");
}
