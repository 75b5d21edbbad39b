//! Annotations that Kontiki does not implement: decides which of them restrict access, and so close
//! their Ingress.
//!
//! There are too many controllers for a complete list, so an annotation is judged by the words in
//! its name. That also catches misspelled ones. A false positive closes an Ingress and reports why,
//! whereas a false negative would expose a private application.

use k8s_openapi::api::networking::v1::Ingress;

use super::annotations::PREFIX;
use super::syntax::{BOOL, list, one_of};
use crate::Problem;
use crate::problem::quote;

const TRAEFIK_ENTRY_POINTS: &str = "traefik.ingress.kubernetes.io/router.entrypoints";
const TRAEFIK_TLS: &str = "traefik.ingress.kubernetes.io/router.tls";
const ALLOW_HTTP: &str = "kubernetes.io/ingress.allow-http";

/// An annotation is meant for an ingress controller if its domain contains one of these.
const CONTROLLERS: &[&str] = &[
    "apisix",
    "bunkerweb",
    "f5.com",
    "haproxy",
    "higress",
    "ingress",
    "konghq",
    "networking.gke.io",
    "nginx",
    "ngrok",
    "projectcontour",
    "traefik",
    "zalando.org",
];

/// An annotation restricts access if its name contains one of these, not counting punctuation.
const RESTRICTIONS: &[&str] = &[
    "accesscontrol",
    "allowlist",
    "appprotect",
    "auth",
    "blacklist",
    "blocklist",
    "cidr",
    "clientca",
    "clientcert",
    "configbackend",
    "configfrontend",
    "denylist",
    "jwt",
    "middleware",
    "modsecurity",
    "mtls",
    "oidc",
    "owasp",
    "plugin",
    "policies",
    "pomerium",
    "proxysslverify",
    "securitygroup",
    "skipperfilter",
    "skipperpredicate",
    "skipperroutes",
    "snippet",
    "sourcerange",
    "tlsoptions",
    "trafficpolicy",
    "verifyclient",
    "waf",
    "whitelist",
];

/// Names that contain a word of `RESTRICTIONS`, but only tune a restriction.
const TUNING: &[&str] = &["authcache", "authkeepalive", "proxysslverifydepth"];

/// The ports on which an Ingress is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ports {
    http: bool,
    https: bool,
}

impl Ports {
    pub const BOTH: Self = Self { http: true, https: true };

    pub fn contains(self, secure: bool) -> bool {
        if secure { self.https } else { self.http }
    }
}

/// Reviews the annotations of all controllers but ingress-nginx. Only those that select ports are
/// implemented.
pub fn review(ingress: &Ingress, problems: &mut Vec<Problem>) -> Ports {
    let mut ports = Ports::BOTH;
    for (key, value) in ingress.metadata.annotations.iter().flatten() {
        let value = value.trim();
        match (key.as_str(), (BOOL.parse)(value)) {
            (TRAEFIK_TLS, Some(true)) | (ALLOW_HTTP, Some(false)) => ports.http = false,
            (TRAEFIK_TLS | ALLOW_HTTP, Some(_)) => {}
            (TRAEFIK_TLS | ALLOW_HTTP, None) => problems.push(Problem::closed(format!(
                "annotation {key} has the invalid value {}: expected true or false",
                quote(value)
            ))),
            (TRAEFIK_ENTRY_POINTS, _) if !value.is_empty() => {
                let selected = entry_points(value, problems);
                ports.http &= selected.http;
                ports.https &= selected.https;
            }
            _ if is_for_other_controller(key) => problems.extend(unsupported(key, value)),
            _ => {}
        }
    }
    if !ports.http && !ports.https {
        let cause = "its annotations allow neither port 80 (entry point web) nor 443 (websecure)";
        problems.push(Problem::closed(cause));
    }
    ports
}

/// Maps Traefik's usual entry points to the proxy's ports. Any other entry point selects no port,
/// because it may have been private.
fn entry_points(names: &str, problems: &mut Vec<Problem>) -> Ports {
    let mut http = false;
    let mut https = false;
    for name in list(names) {
        match name {
            "web" | "http" => http = true,
            "websecure" | "https" => https = true,
            _ => problems.push(Problem::ignored(format!(
                "annotation {TRAEFIK_ENTRY_POINTS} names the unknown entry point {}: expected web or websecure",
                quote(name)
            ))),
        }
    }
    Ports { http, https }
}

fn is_for_other_controller(key: &str) -> bool {
    let domain = key.split_once('/').map_or(key, |(domain, _)| domain);
    let is_controller = CONTROLLERS.iter().any(|name| domain.contains(name));
    // Without a slash, only keys in the style of Traefik 1 count, such as
    // `traefik.frontend.auth.basic`.
    is_controller && domain.contains('.') && !key.starts_with(PREFIX)
}

/// The problem with an annotation that is not implemented. `None` if the annotation only turns a
/// restriction off.
pub fn unsupported(key: &str, value: &str) -> Option<Problem> {
    let letters =
        key.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_ascii_lowercase();
    let has_any = |words: &[&str]| words.iter().any(|word| letters.contains(word));
    let is_internal = key == "alb.ingress.kubernetes.io/scheme" && value == "internal";
    if !is_internal && (!has_any(RESTRICTIONS) || has_any(TUNING)) {
        let message = format!("annotation {key} is not supported and is ignored");
        return Some(Problem::ignored(message));
    }
    let is_off = one_of(value, &["", "false", "off", "none"]).is_some();
    (!is_off).then(|| {
        Problem::closed(format!(
            "annotation {key} may restrict access and is not supported. To serve the Ingress \
             without that restriction, remove the annotation."
        ))
    })
}
