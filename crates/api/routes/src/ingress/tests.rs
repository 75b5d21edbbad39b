//! Tests of classes, of the annotations that close an Ingress, and of the rules for older agents.

use serde_json::{Value, json};

use super::*;
use crate::Table;

/// Has the IngressClasses `kontiki` and `traefik` (another controller's), the Service `web`, and
/// the Secrets `users` and `des`.
pub(crate) struct FakeResolver;

fn decode<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

impl Resolver for FakeResolver {
    fn ingress_class(&self, name: &str) -> Option<Arc<IngressClass>> {
        let controller = match name {
            "kontiki" => CONTROLLER,
            "traefik" => "traefik.io/ingress-controller",
            _ => return None,
        };
        Some(Arc::new(decode(json!({"spec": {"controller": controller}}))))
    }

    fn secret(&self, _: &str, name: &str) -> Option<Arc<Secret>> {
        let text = match name {
            "users" => "\u{feff}# users\rann:{PLAIN}pw:a comment\r\n\r\n# nobody\r\n",
            "des" => "bob:rqXexS6ZhobKA",
            _ => return None,
        };
        let data = [("auth".to_owned(), k8s_openapi::ByteString(text.into()))];
        Some(Arc::new(Secret { data: Some(data.into()), ..Secret::default() }))
    }

    fn service(&self, _: &str, name: &str) -> Option<Arc<Service>> {
        (name == "web").then(|| Arc::new(decode(json!({"spec": {"ports": [{"port": 80}]}}))))
    }
}

/// An Ingress for `a.io`. `annotations` are `KEY=VALUE`, separated by spaces; a key without a
/// domain is one of ingress-nginx.
fn ingress(class: &str, path: &str, annotations: &str) -> Ingress {
    let pairs =
        annotations.split(' ').filter_map(|pair| pair.split_once('=')).map(|(key, value)| {
            let prefix = if key.contains('/') { "" } else { annotations::PREFIX };
            (format!("{prefix}{key}"), Value::from(value))
        });
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let paths = json!([{"path": path, "pathType": "Prefix", "backend": backend}]);
    decode(json!({
        "metadata": {"name": path, "namespace": "d", "annotations": Value::Object(pairs.collect())},
        "spec": {"ingressClassName": class, "rules": [{"host": "a.io", "http": {"paths": paths}}]},
    }))
}

fn routes(ingress: &Ingress) -> Routes {
    let claim = claim(ingress, &FakeResolver).unwrap();
    translate(ingress, claim, &FakeResolver).routes
}

fn kinds(ingress: &Ingress) -> Vec<ProblemKind> {
    let problems = problems(ingress, &FakeResolver);
    problems.iter().map(|problem| problem.kind).collect()
}

/// The name of the policy that handles a path, followed by those of its guards.
fn policies(ingresses: &[Ingress], path: &str) -> String {
    let all: Vec<Routes> = ingresses.iter().map(routes).collect();
    let table = Table::new(ingresses.iter().map(name).zip(&all));
    let request = http::Request::get(path).body(()).unwrap().into_parts().0;
    let matched = table.find(false, "a.io", &request).unwrap();
    let own = matched.policy.as_ref().map_or("plain", |it| &it.name[2..]);
    let guards = matched.guards.iter().map(|it| &it.name[2..]);
    Vec::from_iter([own].into_iter().chain(guards)).join(" ")
}

#[test]
fn classes_are_adopted_unless_another_controller_has_them() {
    for (class, expected, problems) in [
        ("kontiki", Some(Claim::Own), &[][..]),
        ("nginx", Some(Claim::Adopted), &[]),
        ("traefik", None, &[]),
        ("haproxy", None, &[ProblemKind::NotServed]),
    ] {
        let ingress = ingress(class, "/", "");
        assert_eq!(claim(&ingress, &FakeResolver), expected, "{class}");
        assert_eq!(kinds(&ingress), problems, "{class}");
    }
}

#[test]
fn restrictions_that_cannot_be_enforced_close_the_ingress() {
    for annotations in [
        "configuration-snippet=x",
        "auth-tls-secret=d/ca",
        "enable-modsecurity=true",
        "whitelist-source-ranges=10.0.0.0/8",
        "whitelist-source-range=10.0.0.0/33",
        "allowlist-source-range=",
        "denylist-source-range=office",
        "limit-rps=many",
        "auth-type=digest auth-secret=users",
        "auth-type=basic",
        "auth-secret=users",
        "auth-type=basic auth-secret=missing",
        "auth-type=basic auth-secret=des",
        "auth-type=basic auth-secret=other/users",
        "auth-url=ftp://web/",
        "auth-url=http://$http_x_target/",
        "auth-url=http://localhost/",
        "auth-signin=https://login.io/",
        "auth-signin=https://login.io/?rd=$unknown",
        "backend-protocol=FCGI",
        "rewrite-target=/$unknown",
        "traefik.ingress.kubernetes.io/router.middlewares=login@file",
        "traefik.ingress.kubernetes.io/router.tls.options=mtls@file",
        "traefik.ingress.kubernetes.io/router.entrypoints=private",
        "ingress.kubernetes.io/auth-type=basic",
        "haproxy.org/allow-list=10.0.0.0/8",
        "alb.ingress.kubernetes.io/inbound-cidrs=10.0.0.0/8",
        "konghq.com/plugins=key",
    ] {
        let ingress = ingress("kontiki", "/", annotations);
        assert_eq!(kinds(&ingress).first(), Some(&ProblemKind::Closed), "{annotations}");
        assert!(routes(&ingress).annotated.unwrap().policy.is_closed, "{annotations}");
    }
}

#[test]
fn other_annotations_are_reported_unless_they_are_fulfilled() {
    for (annotations, n_ignored) in [
        ("custom-http-errors=404 proxy-read-timeout=soon cors-max-age=1", 3),
        ("traefik.ingress.kubernetes.io/router.priority=1 auth-cache-key=x", 2),
        ("enable-modsecurity=false proxy-buffering=off proxy-buffer-size=8k", 0),
        ("cert-manager.io/issuer=x example.com/author=x", 0),
        ("auth-type=basic auth-secret=d/users auth-realm=x", 0),
        ("auth-url=https://$host/auth auth-signin=https://$host/start", 0),
    ] {
        let expected = vec![ProblemKind::Ignored; n_ignored];
        assert_eq!(kinds(&ingress("kontiki", "/", annotations)), expected, "{annotations}");
    }
}

#[test]
fn clients_cannot_choose_the_authentication_service() {
    let mut wildcard = ingress("nginx", "/", "auth-url=https://$host/auth");
    let rules = wildcard.spec.as_mut().unwrap().rules.as_mut().unwrap();
    rules[0].host = Some("*.a.io".into());
    assert_eq!(kinds(&wildcard), [ProblemKind::Closed]);
}

#[test]
fn old_agents_serve_no_restricted_or_adopted_ingress() {
    let n_backends = |class, annotations| {
        let rules = routes(&ingress(class, "/", annotations)).rules;
        Vec::from_iter(rules.iter().map(|rule| rule.backends.len()))
    };
    let restricted = "whitelist-source-range=10.0.0.0/8";
    assert_eq!(n_backends("nginx", restricted), [0; 0]);
    assert_eq!(n_backends("nginx", ""), [0; 0]);
    assert_eq!(n_backends("kontiki", restricted), [0]);
    assert_eq!(n_backends("kontiki", "rewrite-target=/x"), [1]);
    assert_eq!(routes(&ingress("kontiki", "/", "")).annotated, None);
}

#[test]
fn no_spelling_of_a_path_evades_a_restriction() {
    let all = [
        ingress("kontiki", "/", ""),
        ingress("kontiki", "/admin", "whitelist-source-range=10.0.0.0/8"),
        ingress("kontiki", "/admin/public", ""),
    ];
    for (path, expected) in [
        ("/administrator", "plain"),
        ("/a%2Fb;c", "plain"),
        ("/admin/public/x", "plain"),
        ("/admin", "/admin"),
        ("//admin//x", "/admin"),
        ("/%61dmin%2Fx", "/admin"),
        ("/ADMIN", "plain /admin"),
        ("/admin;x=1/y", "plain /admin"),
        ("/;a%2fb/admin", "plain /admin"),
        ("/%5Cadmin", "plain /admin"),
        ("/%2561dmin", "plain /admin"),
        ("/admin%00", "plain /admin"),
        ("/admin/public/%252e%252e/x", "plain /admin"),
    ] {
        assert_eq!(policies(&all, path), expected, "{path}");
    }
}

#[test]
fn longest_regular_expression_wins_and_an_invalid_one_keeps_its_requests() {
    let all = [
        ingress("nginx", "/", ""),
        ingress("nginx", "/v[0-9]+", "use-regex=true"),
        ingress("nginx", "/v[0-9]+/x$", "use-regex=true"),
        ingress("nginx", "/in/(?!x)", "use-regex=true"),
    ];
    assert_eq!(kinds(&all[3]), [ProblemKind::Closed]);
    for (path, expected) in
        [("/va", "/"), ("/V12/xy", "/v[0-9]+"), ("/v12/x", "/v[0-9]+/x$"), ("/in/y", "/in/(?!x)")]
    {
        assert_eq!(policies(&all, path), expected, "{path}");
    }
}

#[test]
fn a_trailing_slash_makes_a_path_longer() {
    let restricted = "use-regex=true whitelist-source-range=10.0.0.0/8";
    let all = [ingress("nginx", "/files", ""), ingress("nginx", "/files/", restricted)];
    assert_eq!(policies(&all, "/files"), "/files");
    assert_eq!(policies(&all, "/files/x"), "/files/");
}

#[test]
fn an_invalid_regular_expression_keeps_its_rank() {
    let restricted = "use-regex=true whitelist-source-range=10.0.0.0/8";
    let all = [ingress("nginx", "/", ""), ingress("nginx", "/(?!public)", restricted)];
    assert_eq!(policies(&all, "/admin"), "/(?!public)");
}

#[test]
fn client_certificates_close_the_host() {
    let all = [ingress("nginx", "/a", "auth-tls-secret=d/ca"), ingress("nginx", "/b", "")];
    assert_eq!(policies(&all, "/b"), "/b /a");
}

#[test]
fn traefik_entry_points_select_ports() {
    let annotation = "traefik.ingress.kubernetes.io/router.entrypoints=websecure";
    let routes = routes(&ingress("kontiki", "/", annotation));
    let secure = routes.rules[0].listeners.iter().map(|it| it.secure);
    assert_eq!(Vec::from_iter(secure), [true]);
}

#[test]
fn ingress_that_would_outgrow_a_message_is_closed_and_keeps_its_paths() {
    for n_paths in [6_000, MAX_ITEMS] {
        let mut large = ingress("nginx", "/large", "");
        let rules = large.spec.as_mut().unwrap().rules.as_mut().unwrap();
        let mut long = rules[0].clone();
        long.host = Some(vec!["a".repeat(60); 4].join("."));
        let paths = &mut long.http.as_mut().unwrap().paths;
        paths.resize(n_paths, paths[0].clone());
        rules.push(long);
        assert_eq!(kinds(&large), [ProblemKind::TooLarge]);
        assert!(json!(routes(&large)).to_string().len() < 3 * json!(large).to_string().len());
        let all = [ingress("nginx", "/", ""), large];
        assert_eq!(policies(&all, "/large/x"), "/large");
        assert_eq!(policies(&all, "/other"), "/");
    }
}

#[test]
fn expressions_and_templates_that_multiply_close_the_ingress() {
    let is_closed = |path: &str, n_paths: usize, annotations: &str| {
        let mut ingress = ingress("nginx", path, annotations);
        let rules = ingress.spec.as_mut().unwrap().rules.as_mut().unwrap();
        rules.resize(n_paths, rules[0].clone());
        kinds(&ingress) == [ProblemKind::Closed]
    };
    let regex = "use-regex=true";
    assert!(!is_closed("/v1/[0-9a-f]{32}(/|$)(.*)", 20, regex));
    assert!(!is_closed("/a{1000}", 8, regex));
    assert!(is_closed("/a{1000}", 9, regex));
    assert!(is_closed(&"/(a)".repeat(33), 1, regex));
    let target = format!("rewrite-target=/{}", "$uri".repeat(17));
    assert!(is_closed("/", 1, &target));
}

#[test]
fn maintenance_keeps_requests_from_the_pods_of_older_agents_too() {
    let n_backends = |path: &str, annotations: &str| {
        let routes = routes(&ingress("kontiki", path, annotations));
        [&routes.rules[..], routes.effective_rules()].map(|rules| rules[0].backends.len())
    };
    let on = "kontiki.io/maintenance=true";
    assert_eq!(n_backends("/", on), [0, 0]);
    assert_eq!(n_backends("/.well-known/acme-challenge/a", on), [1, 1]);
    assert_eq!(
        n_backends("/", "kontiki.io/maintenance=false kontiki.io/maintenance-page=a"),
        [1, 1]
    );
    for invalid in ["kontiki.io/maintenance=soon", "kontiki.io/maintenance-retry-after=1h"] {
        assert_eq!(kinds(&ingress("kontiki", "/", invalid)), [ProblemKind::Ignored]);
    }
}
