//! Finds the rule of an Ingress or an HTTPRoute that a URL leads to. The URL is only compared with
//! the rules: its host is neither resolved nor contacted.

use std::cmp::Reverse;

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::networking::v1::Ingress;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::status::Reason;
use kontiki_client::error::with_reason;
use kontiki_client::json::{items, text};
use kontiki_client::objects::{ObjectClient, Resource};
use kontiki_client::typed::Decode as _;
use kontiki_routes::{Case, Host, PathMatch, Pattern, normalize};
use serde_json::Value;
use url::Url;

use super::{ingress, route};
use crate::apply::target::escape;

/// The number of matching rules among which one that is served is sought.
const MAX_CANDIDATES: usize = 20;

/// How well a rule fits: by its host, and then by its path. The greatest wins.
type Rank = ((bool, usize), (bool, usize));

pub struct Location {
    pub resource: Resource,
    pub object: Value,
    pub request: UrlRequest,
}

/// The request for a URL, as an Ingress or an HTTPRoute gets it.
pub struct UrlRequest {
    pub host: String,
    pub is_tls: bool,
    /// The index of the rule: in an HTTPRoute's spec, or in an Ingress's translation.
    pub rule: usize,
    /// Whether the Ingress has an address, or the route a listener for the scheme and the host.
    pub is_served: bool,
}

impl UrlRequest {
    /// The protocol of the listener that it needs.
    pub fn protocol(&self) -> &'static str {
        if self.is_tls { "HTTPS" } else { "HTTP" }
    }
}

/// Searches one namespace, or all of them if `namespace` is empty.
pub async fn locate(objects: &ObjectClient, url: &str, namespace: &str) -> Result<Location> {
    let url = Url::parse(url).context("invalid URL")?;
    ensure!(matches!(url.scheme(), "http" | "https"), "expected a URL with http or https");
    let mut search = Search {
        host: url.host_str().context("the URL has no host")?.trim_end_matches('.').to_owned(),
        path: normalize(url.path()),
        is_tls: url.scheme() == "https",
        candidates: Vec::new(),
    };
    let ingresses = objects.resource_named("ingresses.networking.k8s.io")?;
    let path = ingresses.path(namespace, "");
    let listed = objects.list(&path, |it| search.visit_ingress(&ingresses, it)).await;
    listed.context("failed to list Ingresses; with -n, only one namespace is searched")?;
    if let Ok(routes) = objects.resource_named(&format!("httproutes.{}", route::GROUP)) {
        let path = routes.path(namespace, "");
        let listed = objects.list(&path, |it| search.visit_route(&routes, it)).await;
        listed.context("failed to list HTTPRoutes")?;
    }
    let mut best: Option<Location> = None;
    for (_, mut location) in search.candidates {
        if is_served(objects, &location).await {
            location.request.is_served = true;
            return Ok(location);
        }
        best = best.or(Some(location));
    }
    let (host, path) = (&search.host, url.path());
    let message = format!(
        "no Ingress or HTTPRoute has a rule for the host {host} and the path {path}; see `kubectl get ingress -A`"
    );
    best.ok_or_else(|| with_reason(Reason::NotFound, message))
}

/// A parent whose listeners cannot be read may well serve the route.
async fn is_served(objects: &ObjectClient, location: &Location) -> bool {
    let Location { resource, object, request } = location;
    if resource.kind == "Ingress" {
        return !items(&object["status"]["loadBalancer"]["ingress"]).is_empty();
    }
    for parent in route::accepting_parents(object) {
        let parent = &parent["parentRef"];
        if !matches!(text(&parent["kind"]), "" | "Gateway") {
            return true;
        }
        let namespace = parent["namespace"].as_str().unwrap_or(Meta::new(object).namespace());
        let (namespace, name) = (escape(namespace), escape(text(&parent["name"])));
        let path = format!("/apis/{}/v1/namespaces/{namespace}/gateways/{name}", route::GROUP);
        let Ok(Some(gateway)) = objects.get(&path).await else {
            return true;
        };
        if items(&gateway["spec"]["listeners"]).iter().any(|it| listens(it, parent, request)) {
            return true;
        }
    }
    false
}

/// Whether a listener is among those that a route's `parentRef` names, and takes the request.
fn listens(listener: &Value, parent: &Value, request: &UrlRequest) -> bool {
    let host = listener["hostname"].as_str().map(Host::from_gateway);
    listener["protocol"] == request.protocol()
        && (parent["sectionName"].is_null() || parent["sectionName"] == listener["name"])
        && (parent["port"].is_null() || parent["port"] == listener["port"])
        && host.is_none_or(|it| it.covers(&request.host))
}

struct Search {
    host: String,
    path: Vec<u8>,
    is_tls: bool,
    /// The best first. Of two equal rules, the older one wins.
    candidates: Vec<(Rank, Location)>,
}

impl Search {
    fn visit_ingress(&mut self, resource: &Resource, object: &Value) {
        let Ok(decoded) = Ingress::decode(object) else {
            return;
        };
        for (idx, rule) in ingress::rules(&decoded).iter().enumerate() {
            let hosts = Vec::from_iter(rule.listeners.iter().map(|it| it.host.clone()));
            let paths = Vec::from_iter(rule.matches.iter().map(|it| it.path.clone()));
            self.offer(&hosts, &paths, resource, object, idx);
        }
    }

    /// A match that needs a header, a query parameter or another method than GET is passed over.
    fn visit_route(&mut self, resource: &Resource, route: &Value) {
        let hosts = items(&route["spec"]["hostnames"]).iter();
        let hosts = Vec::from_iter(hosts.map(|it| Host::from_gateway(text(it))));
        for (idx, rule) in items(&route["spec"]["rules"]).iter().enumerate() {
            let matches = items(&rule["matches"]);
            let plain = matches.iter().filter(|it| {
                items(&it["headers"]).is_empty()
                    && items(&it["queryParams"]).is_empty()
                    && matches!(text(&it["method"]), "" | "GET")
            });
            let paths = Vec::from_iter(plain.map(|it| path_match(&it["path"])));
            if matches.is_empty() || !paths.is_empty() {
                self.offer(&hosts, &paths, resource, route, idx);
            }
        }
    }

    /// An empty list of hosts or paths matches everything, with the lowest rank.
    fn offer(
        &mut self,
        hosts: &[Host],
        paths: &[PathMatch],
        resource: &Resource,
        object: &Value,
        rule: usize,
    ) {
        let host_ranks = hosts.iter().filter(|it| it.covers(&self.host)).map(|host| match host {
            Host::Any => (false, 0),
            _ => (host.is_exact(), host.text().len()),
        });
        let matching =
            paths.iter().filter(|it| Pattern::new(it).matches(&self.path, Case::Sensitive));
        let path_ranks =
            matching.map(|it| (matches!(it, PathMatch::Exact(_)), it.text().len() + 1));
        let host = host_ranks.max().or(hosts.is_empty().then_some((false, 0)));
        let path = path_ranks.max().or(paths.is_empty().then_some((false, 0)));
        let Some(rank) = host.zip(path) else {
            return;
        };
        let request =
            UrlRequest { host: self.host.clone(), is_tls: self.is_tls, rule, is_served: false };
        let location = Location { resource: resource.clone(), object: object.clone(), request };
        self.candidates.push((rank, location));
        self.candidates.sort_by_cached_key(|(rank, it)| {
            (Reverse(*rank), Meta::new(&it.object).creation_timestamp().to_owned())
        });
        self.candidates.truncate(MAX_CANDIDATES);
    }
}

fn path_match(path: &Value) -> PathMatch {
    let value = text(&path["value"]);
    match text(&path["type"]) {
        "Exact" => PathMatch::Exact(value.to_owned()),
        "RegularExpression" => PathMatch::FullRegex(value.to_owned()),
        _ => PathMatch::Prefix(value.trim_end_matches('/').to_owned()),
    }
}
