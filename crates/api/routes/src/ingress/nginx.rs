//! Translates an Ingress that was written for ingress-nginx: its paths, redirects and rewrites, and
//! the settings of connections to pods.

use std::collections::BTreeSet;

use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress};

use super::annotations::{Annotations, PREFIX};
use super::syntax::{
    self, BOOL, COOKIE_ATTRIBUTE, NUMBER, PROTOCOL, REDIRECT_CODE, SECONDS, SIZE, Syntax, TEMPLATE,
    TEXT, TOKEN, TOKENS, URL, one_of,
};
use super::{
    Resolver, access, host, is_acme_challenge, listeners, path_rule, plain_path, rules, spec_rules,
};
use crate::policy::{Affinity, Cors, HttpsRedirect, Policy, Redirect, Timeouts};
use crate::problem::quote;
use crate::{Filter, Host, PathMatch, Problem, ProblemKind, RedirectFilter, Rule, path};

/// The maximum number of regular expressions in one Ingress. The API server and every node compile
/// each of them.
const MAX_REGEXES: usize = 1000;
/// The maximum number of regular expressions in one Ingress whose compiled size is out of
/// proportion to their text.
const MAX_LARGE_REGEXES: usize = 8;
const DEFAULT_COOKIE: &str = "INGRESSCOOKIE";
const DEFAULT_CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const DEFAULT_CORS_HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const DEFAULT_CORS_MAX_AGE_S: u32 = 1_728_000;

/// Annotations and values that match the proxies' built-in behaviour. For example, the proxies
/// stream responses and always keep a trailing slash.
const BUILT_IN_BEHAVIOUR: [(&str, &str); 10] = [
    ("affinity-mode", "balanced"),
    ("affinity-mode", "persistent"),
    ("enable-access-log", "false"),
    ("load-balance", "round_robin"),
    ("preserve-trailing-slash", "true"),
    ("proxy-buffering", "off"),
    ("proxy-http-version", "1.1"),
    ("proxy-max-temp-file-size", "0"),
    ("service-upstream", "false"),
    ("ssl-passthrough", "false"),
];
/// Annotations that enlarge nginx's buffers, usually for long headers. The proxies do not need
/// them.
const BUFFER_SIZES: [&str; 4] = [
    "client-body-buffer-size",
    "proxy-buffer-size",
    "proxy-buffers-number",
    "proxy-busy-buffers-size",
];

const APP_ROOT: Syntax<String> = Syntax {
    expected: "an absolute path other than /",
    parse: |text| syntax::template(text).filter(|it| it.starts_with('/') && it != "/"),
};
const SWITCH: Syntax<&str> =
    Syntax { expected: "on or off", parse: |text| one_of(text, &["on", "off"]) };
const AFFINITY: Syntax<&str> =
    Syntax { expected: "cookie", parse: |text| one_of(text, &["cookie"]) };
const SAME_SITE: Syntax<&str> = Syntax {
    expected: "None, Lax or Strict",
    parse: |text| one_of(text, &["None", "Lax", "Strict"]),
};

/// Fills in the policy, and returns the rules.
pub fn translate(
    ingress: &Ingress,
    resolver: &dyn Resolver,
    annotations: &mut Annotations<'_>,
    policy: &mut Policy,
) -> Vec<Rule> {
    access::read(ingress, resolver, annotations, policy);
    policy.has_nginx_headers = true;
    policy.max_body_bytes = annotations.essential("proxy-body-size", SIZE).filter(|it| *it > 0);
    policy.streams_requests = annotations.setting("proxy-request-buffering", SWITCH) == Some("off");
    policy.https_redirect = https_redirect(ingress, annotations);
    policy.redirect = redirect(annotations);
    policy.app_root = annotations.setting("app-root", APP_ROOT);
    policy.rewrite_target = annotations.essential("rewrite-target", TEMPLATE);
    policy.forwarded_prefix = annotations.setting("x-forwarded-prefix", TEMPLATE);
    policy.upstream_host = annotations.essential("upstream-vhost", TEMPLATE);
    policy.protocol = annotations.essential("backend-protocol", PROTOCOL);
    policy.timeouts = Timeouts {
        connect_s: annotations.setting("proxy-connect-timeout", SECONDS),
        send_s: annotations.setting("proxy-send-timeout", SECONDS),
        read_s: annotations.setting("proxy-read-timeout", SECONDS),
    };
    policy.cors = cors(annotations);
    policy.affinity = affinity(annotations);
    for (name, fulfilled) in BUILT_IN_BEHAVIOUR {
        annotations.accept(name, |value| value == fulfilled);
    }
    for name in BUFFER_SIZES {
        annotations.accept(name, |_| true);
    }

    let use_regex = annotations.essential("use-regex", BOOL).unwrap_or(false);
    let target = policy.rewrite_target.as_deref();
    let mut rules = rules(ingress, |path| path_match(path, use_regex, target));
    check_regexes(&mut rules, &mut annotations.problems);
    let hosts: BTreeSet<Host> = spec_rules(ingress).map(host).collect();
    if policy.app_root.is_some() {
        // The redirect applies even if none of the Ingress's paths covers `/`.
        let root = |host| path_rule(host, PathMatch::Exact("/".to_owned()));
        rules.extend(hosts.iter().map(root));
    }
    if annotations.setting("from-to-www-redirect", BOOL) == Some(true) {
        rules.extend(hosts.iter().filter_map(|host| www_redirect(host, &hosts)));
    }
    // Served as an ordinary Ingress, a canary could get all requests, and without the restrictions
    // of the main Ingress.
    if annotations.essential("canary", BOOL) == Some(true) {
        let message = format!(
            "this Ingress gets no requests: annotation {PREFIX}canary is not supported. Use an \
             HTTPRoute with weights instead."
        );
        annotations.problems.push(Problem::new(ProblemKind::NotServed, message));
        rules.clear();
    }
    rules
}

fn path_match(path: &HTTPIngressPath, use_regex: bool, rewrite_target: Option<&str>) -> PathMatch {
    let text = path.path.as_deref().filter(|it| !it.is_empty()).unwrap_or("/");
    let is_specific = path.path_type == "ImplementationSpecific";
    // In ingress-nginx, one Ingress with `use-regex` turns the paths of all others on its host into
    // expressions.
    let looks_like_regex = is_specific && text.contains(['*', '(', '[', '|', '$', '\\']);
    let is_rewritten = rewrite_target.is_some_and(|target| target != text);
    if (use_regex || is_rewritten || looks_like_regex) && !is_acme_challenge(text) {
        PathMatch::Regex(text.to_owned())
    } else if is_specific {
        PathMatch::StartsWith(text.to_owned())
    } else {
        plain_path(path)
    }
}

/// Closes the Ingress if a regular expression cannot be used. The rule must still catch every
/// request that the expression might have matched, so the proxies match the expression's literal
/// prefix. An invalid expression stays in the rule, so that the rule keeps its rank.
fn check_regexes(rules: &mut [Rule], problems: &mut Vec<Problem>) {
    let paths = rules.iter_mut().flat_map(|rule| &mut rule.matches).map(|it| &mut it.path);
    let mut n_large = 0;
    for (idx, path) in paths.filter(|it| matches!(it, PathMatch::Regex(_))).enumerate() {
        if idx == MAX_REGEXES {
            let cause = format!(
                "the Ingress has more than {MAX_REGEXES} regular expressions. Split it into \
                 several Ingresses."
            );
            problems.push(Problem::closed(cause));
        }
        let mut compiled = (idx < MAX_REGEXES).then(|| path::compile_proportional(path.text()));
        if let Some(Err(regex::Error::CompiledTooBig(_))) = compiled {
            n_large += 1;
            compiled = (n_large <= MAX_LARGE_REGEXES).then(|| path::compile(path.text()));
            if n_large == MAX_LARGE_REGEXES + 1 {
                problems.push(Problem::closed(format!(
                    "the Ingress has more than {MAX_LARGE_REGEXES} regular expressions with large \
                     repetition counts. Use + or * instead."
                )));
            }
        }
        if compiled.is_none() {
            *path = PathMatch::StartsWith(path::literal_prefix(path.text()).to_owned());
        } else if let Some(Err(error)) = compiled {
            let cause = path::error_cause(&error);
            problems.push(Problem::closed(format!(
                "the path {} is not a supported regular expression: {cause}",
                quote(path.text())
            )));
        }
    }
}

fn https_redirect(ingress: &Ingress, annotations: &mut Annotations<'_>) -> HttpsRedirect {
    let with_certificate = annotations.setting("ssl-redirect", BOOL).unwrap_or(true);
    if annotations.essential("force-ssl-redirect", BOOL) == Some(true) {
        return HttpsRedirect::Always;
    }
    if !with_certificate {
        return HttpsRedirect::Never;
    }
    let mut hosts = Vec::new();
    for tls in ingress.spec.iter().flat_map(|it| it.tls.iter().flatten()) {
        match tls.hosts.as_deref().unwrap_or_default() {
            [] => hosts.push(Host::Any),
            names => hosts.extend(names.iter().map(|name| Host::from_ingress(name))),
        }
    }
    HttpsRedirect::WithCertificate(hosts)
}

fn redirect(annotations: &mut Annotations<'_>) -> Option<Redirect> {
    let mut read = |name: &str, default_code: u16| {
        let code_name = format!("{name}-code");
        let Some(location) = annotations.essential(name, URL) else {
            annotations.ignore_without(&code_name, name);
            return None;
        };
        let status_code = annotations.setting(&code_name, REDIRECT_CODE);
        Some(Redirect { location, status_code: status_code.unwrap_or(default_code) })
    };
    let temporal = read("temporal-redirect", 302);
    let permanent = read("permanent-redirect", 301);
    temporal.or(permanent)
}

/// A rule that redirects to a host from the same name with `www.` added or removed. It is a default
/// rule, so that name's own rules take precedence.
fn www_redirect(host: &Host, all: &BTreeSet<Host>) -> Option<Rule> {
    let Host::Exact(name) = host else {
        return None;
    };
    let bare = name.strip_prefix("www.");
    let twin = Host::Exact(bare.map_or_else(|| format!("www.{name}"), str::to_owned));
    let redirect = RedirectFilter {
        hostname: Some(name.clone()),
        status_code: Some(308),
        ..RedirectFilter::default()
    };
    (!all.contains(&twin)).then(|| Rule {
        listeners: listeners(&twin),
        is_default: true,
        filters: vec![Filter {
            kind: "RequestRedirect".to_owned(),
            request_redirect: Some(redirect),
            ..Filter::default()
        }],
        ..Rule::default()
    })
}

fn cors(annotations: &mut Annotations<'_>) -> Option<Cors> {
    if annotations.setting("enable-cors", BOOL) != Some(true) {
        annotations.ignore_without("cors-", "enable-cors");
        return None;
    }
    let mut names = |name: &str| annotations.setting(name, TOKENS).map(|all| all.join(", "));
    let methods = names("cors-allow-methods");
    let headers = names("cors-allow-headers");
    let expose_headers = names("cors-expose-headers");
    Some(Cors {
        origins: origins(annotations),
        methods: methods.unwrap_or_else(|| DEFAULT_CORS_METHODS.to_owned()),
        headers: headers.unwrap_or_else(|| DEFAULT_CORS_HEADERS.to_owned()),
        expose_headers,
        allow_credentials: annotations.essential("cors-allow-credentials", BOOL).unwrap_or(true),
        max_age_s: annotations.setting("cors-max-age", NUMBER).unwrap_or(DEFAULT_CORS_MAX_AGE_S),
    })
}

/// The allowed origins. Invalid origins are left out. Even if none remains, the default `*` does
/// not apply.
fn origins(annotations: &mut Annotations<'_>) -> Vec<String> {
    // A list may be written with one origin on each line.
    let lines = Syntax {
        expected: TEXT.expected,
        parse: |text| (TEXT.parse)(&text.replace(['\r', '\n'], " ")),
    };
    let Some(text) = annotations.essential("cors-allow-origin", lines) else {
        return vec!["*".to_owned()];
    };
    let (valid, invalid): (Vec<&str>, Vec<&str>) =
        syntax::list(&text).partition(|it| is_origin(it));
    annotations.problems.extend(invalid.into_iter().map(|origin| {
        Problem::ignored(format!(
            "annotation {PREFIX}cors-allow-origin has the invalid origin {}: expected \
             SCHEME://HOST[:PORT]. That origin is ignored.",
            quote(origin)
        ))
    }));
    valid.into_iter().map(str::to_ascii_lowercase).collect()
}

fn is_origin(text: &str) -> bool {
    let Some((scheme, authority)) = text.split_once("://") else {
        return matches!(text, "*" | "null");
    };
    let is_plain = |text: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-.:".contains(&byte);
        !text.is_empty() && text.bytes().all(is_allowed)
    };
    is_plain(scheme) && is_plain(authority.strip_prefix("*.").unwrap_or(authority))
}

fn affinity(annotations: &mut Annotations<'_>) -> Option<Affinity> {
    if annotations.setting("affinity", AFFINITY).is_none() {
        annotations.ignore_without("session-cookie-", "affinity");
        return None;
    }
    let name = annotations.setting("session-cookie-name", TOKEN);
    let change_on_failure = annotations.setting("session-cookie-change-on-failure", BOOL);
    Some(Affinity {
        name: name.unwrap_or_else(|| DEFAULT_COOKIE.to_owned()),
        path: annotations.setting("session-cookie-path", COOKIE_ATTRIBUTE),
        domain: annotations.setting("session-cookie-domain", COOKIE_ATTRIBUTE),
        same_site: annotations.setting("session-cookie-samesite", SAME_SITE).map(str::to_owned),
        secure: annotations.setting("session-cookie-secure", BOOL),
        max_age_s: annotations.setting("session-cookie-max-age", SECONDS),
        expires_s: annotations.setting("session-cookie-expires", SECONDS),
        change_on_failure: change_on_failure.unwrap_or(false),
    })
}
