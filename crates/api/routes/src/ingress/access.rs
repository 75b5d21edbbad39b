//! The annotations of ingress-nginx that restrict access: source ranges, authentication and rate
//! limits.

use std::collections::BTreeMap;
use std::net::IpAddr;

use http::uri::Authority;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::Ingress;

use super::annotations::{Annotations, PREFIX};
use super::syntax::{
    self, BOOL, METHOD, NETWORKS, NUMBER, Syntax, TEMPLATE, TEXT, TOKEN, TOKENS, URL, one_of,
};
use super::{Resolver, default_backend, host, namespace, spec_rules};
use crate::htpasswd::{Hash, MAX_BCRYPT_COST};
use crate::policy::{BasicAuth, ExternalAuth, Limits, Policy, is_node_local};
use crate::problem::quote;
use crate::template::{self, Part, Variable};
use crate::{Backend, Host, Port, Problem};

const AUTH_SECRET: &str = "auth-secret";
const AUTH_URL: &str = "auth-url";
/// The maximum size of the users' names and hashes. Nodes get a copy for each Ingress that names
/// the Secret.
const MAX_USERS_BYTES: usize = 256 * 1024;
const DEFAULT_BURST_MULTIPLIER: u32 = 5;

const AUTH_TYPE: Syntax<&str> =
    Syntax { expected: "basic (digest is not supported)", parse: |text| one_of(text, &["basic"]) };
const SECRET_TYPE: Syntax<&str> = Syntax {
    expected: "auth-file or auth-map",
    parse: |text| one_of(text, &["auth-file", "auth-map"]),
};
const SATISFY: Syntax<&str> =
    Syntax { expected: "all or any", parse: |text| one_of(text, &["all", "any"]) };
const SERVICE_URL: Syntax<ExternalAuth> = Syntax {
    expected: "an http or https URL whose host is a fixed name or $host, and which uses only common variables such as $request_uri",
    parse: parse_auth_url,
};

pub fn read(
    ingress: &Ingress,
    resolver: &dyn Resolver,
    annotations: &mut Annotations<'_>,
    policy: &mut Policy,
) {
    let mut networks = |current: &str, former: &str| {
        let current = annotations.restriction(current, NETWORKS);
        let former = annotations.restriction(former, NETWORKS);
        (current, former)
    };
    let (allow, whitelist) = networks("allowlist-source-range", "whitelist-source-range");
    let (deny, blacklist) = networks("denylist-source-range", "blacklist-source-range");
    if allow.is_some() && whitelist.is_some() && allow != whitelist {
        annotations.problems.push(Problem::ignored(format!(
            "annotation {PREFIX}whitelist-source-range is ignored in favour of allowlist-source-range"
        )));
    }
    policy.allow = allow.or(whitelist).unwrap_or_default();
    policy.deny = deny.into_iter().chain(blacklist).flatten().collect();
    policy.basic_auth = basic_auth(ingress, resolver, annotations);
    policy.external_auth = external_auth(ingress, annotations);
    policy.satisfy_any = annotations.setting("satisfy", SATISFY) == Some("any");
    policy.limits = limits(annotations);
    client_certificates(annotations, policy);
}

/// The name of the Secret with an Ingress's users. `None` if the Secret is in another namespace,
/// because the Ingress's author could then try passwords against it.
pub fn auth_secret(ingress: &Ingress) -> Option<&str> {
    let annotations = ingress.metadata.annotations.as_ref()?;
    let reference = annotations.get(&format!("{PREFIX}{AUTH_SECRET}"))?.trim();
    match reference.split_once('/') {
        Some((other, name)) => (other == namespace(ingress)).then_some(name),
        None => Some(reference),
    }
}

fn basic_auth(
    ingress: &Ingress,
    resolver: &dyn Resolver,
    annotations: &mut Annotations<'_>,
) -> Option<BasicAuth> {
    let realm = annotations.setting("auth-realm", TEXT).unwrap_or_default();
    let is_map = annotations.essential("auth-secret-type", SECRET_TYPE) == Some("auth-map");
    match (annotations.has("auth-type"), annotations.has(AUTH_SECRET)) {
        (true, true) => {}
        (true, false) => annotations.close("auth-type", "requires auth-secret"),
        (false, true) => annotations.close(AUTH_SECRET, "requires auth-type"),
        (false, false) => return None,
    }
    let reference = annotations.restriction(AUTH_SECRET, TEXT);
    annotations.restriction("auth-type", AUTH_TYPE)?;
    let named = format!("names the Secret {}", quote(&reference?));
    let Some(name) = auth_secret(ingress) else {
        let cause = format!("{named}, which is not in the Ingress's namespace");
        annotations.close(AUTH_SECRET, cause);
        return None;
    };
    let Some(secret) = resolver.secret(namespace(ingress), name) else {
        annotations.close(AUTH_SECRET, format!("{named}, which does not exist"));
        return None;
    };
    let (users, n_unusable) = users(&secret, is_map);
    let sizes = users.iter().map(|(name, hash)| name.len() + hash.len());
    if sizes.sum::<usize>() > MAX_USERS_BYTES {
        let limit_kib = MAX_USERS_BYTES / 1024;
        let cause = format!(
            "{named}, whose list of users is larger than {limit_kib} KiB. Use auth-url for that \
             many users."
        );
        annotations.close(AUTH_SECRET, cause);
        return None;
    }
    let formats = format!("MD5, bcrypt up to cost {MAX_BCRYPT_COST}, SHA-1, SHA-256 or SHA-512");
    if users.is_empty() {
        let place = if is_map { "" } else { " in its key \"auth\"" };
        let cause = format!("{named}, which has no user with an htpasswd hash ({formats}){place}");
        annotations.close(AUTH_SECRET, cause);
    } else if n_unusable > 0 {
        annotations.problems.push(Problem::ignored(format!(
            "annotation {PREFIX}{AUTH_SECRET} {named}, in which {n_unusable} of the users cannot log in: expected an htpasswd hash ({formats})"
        )));
    }
    Some(BasicAuth { realm, users })
}

/// The users whose hashes can be verified, and the number of other entries. Nothing else of the
/// Secret is sent to nodes.
fn users(secret: &Secret, is_map: bool) -> (BTreeMap<String, String>, usize) {
    let data = secret.data.iter().flatten();
    let texts: Vec<_> = data
        .filter(|(key, _)| is_map || *key == "auth")
        .map(|(key, value)| (key.as_str(), String::from_utf8_lossy(&value.0)))
        .collect();
    let entries: Vec<(&str, &str)> = if is_map {
        texts.iter().map(|(user, hash)| (*user, hash.trim())).collect()
    } else {
        let lines = texts
            .iter()
            .flat_map(|(_, text)| text.trim_start_matches('\u{feff}').split(['\n', '\r']));
        lines
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .map(|line| {
                // A third field is a comment.
                let mut fields = line.split(':');
                (fields.next().unwrap_or_default(), fields.next().unwrap_or_default())
            })
            .collect()
    };
    let mut users = BTreeMap::new();
    let mut n_unusable = 0;
    for (user, hash) in entries {
        if Hash::parse(hash).is_some() {
            users.entry(user.to_owned()).or_insert(hash.to_owned());
        } else {
            n_unusable += 1;
        }
    }
    (users, n_unusable)
}

fn external_auth(ingress: &Ingress, annotations: &mut Annotations<'_>) -> Option<ExternalAuth> {
    let has_url = annotations.has(AUTH_URL);
    let auth = annotations.restriction(AUTH_URL, SERVICE_URL);
    let method = annotations.essential("auth-method", METHOD);
    annotations.accept("auth-signin", str::is_empty);
    let has_signin = annotations.has("auth-signin");
    let signin = annotations.setting("auth-signin", URL);
    let parameter = annotations.setting("auth-signin-redirect-param", TOKEN);
    let response_headers = annotations.essential("auth-response-headers", TOKENS);
    let request_redirect = annotations.setting("auth-request-redirect", TEMPLATE);
    let always_set_cookie = annotations.setting("auth-always-set-cookie", BOOL);
    // An Ingress with these annotations but no `auth-url` relies on the `global-auth-url` of
    // ingress-nginx.
    for (name, is_set) in
        [("auth-signin", has_signin), ("auth-response-headers", response_headers.is_some())]
    {
        if is_set && !has_url {
            annotations.close(name, "requires auth-url");
        }
    }
    let auth = auth?;
    let has_fixed_hosts = default_backend(ingress).is_none()
        && spec_rules(ingress).all(|rule| matches!(host(rule), Host::Exact(_)));
    if auth.authority.is_none() && !has_fixed_hosts {
        let cause = "contains $host, so clients could choose the service that authenticates them. \
                     Name the service in the URL. Or use only exact hosts: no wildcard, no rule \
                     without a host, and no default backend.";
        annotations.close(AUTH_URL, cause);
    }
    if auth.authority.as_deref().is_some_and(is_node_local_authority) {
        let cause = "names a loopback, link-local or cloud metadata address: expected a Service or another machine";
        annotations.close(AUTH_URL, cause);
    }
    Some(ExternalAuth {
        service: service(&auth, namespace(ingress)),
        method: method.unwrap_or_else(|| "GET".to_owned()),
        signin: signin.map(|url| with_return_url(url, parameter.as_deref().unwrap_or("rd"))),
        response_headers: response_headers.unwrap_or_default(),
        request_redirect: request_redirect.unwrap_or_else(|| "$request_uri".to_owned()),
        always_set_cookie: always_set_cookie.unwrap_or(false),
        ..auth
    })
}

fn is_node_local_authority(authority: &str) -> bool {
    authority.parse::<Authority>().is_ok_and(|authority| {
        let host = authority.host().trim_matches(['[', ']']);
        host == "localhost" || host.parse().is_ok_and(is_node_local)
    })
}

fn parse_auth_url(text: &str) -> Option<ExternalAuth> {
    syntax::template(text)?;
    let (scheme, rest) = text.split_once("://")?;
    let is_https = one_of(scheme, &["http", "https"])? == "https";
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let authority = match template::parts(authority).collect::<Vec<_>>()[..] {
        [Part::Variable(Variable::Host | Variable::Authority)] => None,
        [Part::Text(fixed)] => {
            let parsed: Authority = fixed.parse().ok()?;
            let is_plain = parsed.port_u16().is_some() || parsed.host() == fixed;
            if !is_plain || fixed.contains('@') || parsed.host().is_empty() {
                return None;
            }
            Some(fixed.to_ascii_lowercase())
        }
        _ => return None,
    };
    let slash = if path.starts_with('/') { "" } else { "/" };
    Some(ExternalAuth {
        is_https,
        authority,
        path: format!("{slash}{path}"),
        ..ExternalAuth::default()
    })
}

/// The Service port that the URL names. `NAME.NAMESPACE` only counts for the Ingress's own
/// namespace, because whoever creates the namespace `com` would otherwise answer for `example.com`.
fn service(auth: &ExternalAuth, own_namespace: &str) -> Option<Backend> {
    let authority: Authority = auth.authority.as_deref()?.parse().ok()?;
    let host = authority.host().trim_end_matches('.');
    if host.starts_with('[') || host.parse::<IpAddr>().is_ok() {
        return None;
    }
    let (service, namespace) = match host.split('.').collect::<Vec<_>>()[..] {
        [service] => (service, own_namespace),
        [service, namespace] if namespace == own_namespace => (service, namespace),
        [service, namespace, "svc"] | [service, namespace, "svc", "cluster", "local"] => {
            (service, namespace)
        }
        _ => return None,
    };
    let default_port = if auth.is_https { 443 } else { 80 };
    Some(Backend {
        namespace: namespace.to_owned(),
        service: service.to_owned(),
        port: Port::Number(authority.port_u16().unwrap_or(default_port).into()),
        weight: 1,
        ..Backend::default()
    })
}

/// Adds the parameter that tells the sign-in page where the client wanted to go, unless the URL has
/// it.
fn with_return_url(url: String, parameter: &str) -> String {
    let query = url.split_once('?').map(|(_, query)| query);
    let mut pairs = query.into_iter().flat_map(|query| query.split('&'));
    if pairs.any(|pair| pair.split('=').next() == Some(parameter)) {
        return url;
    }
    let separator = if query.is_some() { '&' } else { '?' };
    format!("{url}{separator}{parameter}=$scheme://$http_host$escaped_request_uri")
}

fn limits(annotations: &mut Annotations<'_>) -> Option<Limits> {
    let mut number = |name: &str| annotations.essential(name, NUMBER).unwrap_or(0);
    let per_second = number("limit-rps");
    let per_minute = number("limit-rpm");
    let concurrent = number("limit-connections");
    let multiplier = number("limit-burst-multiplier");
    let exempt = annotations.setting("limit-allowlist", NETWORKS);
    let former = annotations.setting("limit-whitelist", NETWORKS);
    (per_second > 0 || per_minute > 0 || concurrent > 0).then(|| Limits {
        per_second,
        per_minute,
        burst_multiplier: if multiplier == 0 { DEFAULT_BURST_MULTIPLIER } else { multiplier },
        concurrent,
        exempt: exempt.or(former).unwrap_or_default(),
    })
}

/// Closes an Ingress that asks for client certificates. ingress-nginx requires them for a whole
/// host, so the host's other Ingresses may rely on that protection and are closed too.
fn client_certificates(annotations: &mut Annotations<'_>, policy: &mut Policy) {
    let verify = annotations.setting("auth-tls-verify-client", TEXT);
    if verify.as_deref() == Some("off") {
        annotations.ignore_without("auth-tls-", "client certificates");
    } else if annotations.has("auth-tls-secret") {
        policy.closes_hosts = true;
        let cause = "asks for client certificates, which are not supported. Other Ingresses for \
             ingress-nginx on the same hosts answer with 503 too.";
        annotations.close("auth-tls-secret", cause);
    } else if verify.is_some() {
        let cause = "asks for client certificates, which are not supported";
        annotations.close("auth-tls-verify-client", cause);
    }
}
