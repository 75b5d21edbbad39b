//! Decides whether a request is answered with a redirect.

use http::{Response, StatusCode};
use kontiki_routes::policy::HttpsRedirect;
use kontiki_routes::{HTTP_PORT, HTTPS_PORT, MatchedRule};

use crate::Proxy;
use crate::filters::{RequestUrl, redirect};
use crate::head::Head;
use crate::response::{Body, redirect_to};
use crate::variables::Variables;

/// Returns a redirect as the error if the rule's filters or policy ask for one.
pub fn check(proxy: &Proxy, head: &Head, matched: &MatchedRule) -> Result<(), Response<Body>> {
    let mut filters = matched.rule.filters.iter();
    if let Some(filter) = filters.find_map(|it| it.request_redirect.as_ref()) {
        let url = RequestUrl {
            secure: head.origin.is_https,
            host: &head.host,
            port: match matched.port {
                // A node or a load balancer may serve these under other numbers.
                HTTP_PORT | HTTPS_PORT => head.authority.port_u16(),
                port => Some(port),
            },
            uri: &head.parts.uri,
            prefix_bytes: matched.prefix_bytes,
        };
        return Err(redirect(filter, &url));
    }
    if matched.is_acme_challenge {
        return Ok(());
    }
    let Some(policy) = matched.policy.as_deref() else {
        return Ok(());
    };
    let variables = Variables { head, matched };
    if matched.is_root
        && let Some(app_root) = policy.app_root.as_deref()
    {
        let location = variables.expand(&format!("$scheme://${{http_host}}{app_root}"));
        return Err(redirect_to(StatusCode::FOUND, &location));
    }
    if let Some(redirect) = &policy.redirect {
        let status = StatusCode::from_u16(redirect.status_code).unwrap_or(StatusCode::FOUND);
        return Err(redirect_to(status, &variables.expand(&redirect.location)));
    }
    if !head.origin.is_https
        && !head.is_subrequest
        && needs_https(proxy, &policy.https_redirect, &head.host)
    {
        let location = variables.expand("https://$host$request_uri");
        return Err(redirect_to(StatusCode::PERMANENT_REDIRECT, &location));
    }
    // As in nginx, a rewrite to a whole URL is a redirect. Only the template is tested, so that the
    // client's path cannot cause a redirect.
    let is_url =
        |target: &str| ["http://", "https://", "$scheme"].iter().any(|it| target.starts_with(it));
    if policy.rewrite_target.as_deref().is_some_and(is_url)
        && let Some(location) = variables.rewritten_url()
    {
        return Err(redirect_to(StatusCode::FOUND, &location));
    }
    Ok(())
}

fn needs_https(proxy: &Proxy, redirect: &HttpsRedirect, host: &str) -> bool {
    match redirect {
        HttpsRedirect::Never => false,
        HttpsRedirect::Always => true,
        // A missing or broken Secret must not expose the site over plain HTTP.
        HttpsRedirect::WithCertificate(hosts) => {
            hosts.iter().any(|it| it.covers(host)) || proxy.0.certificates.has_specific(host)
        }
    }
}
