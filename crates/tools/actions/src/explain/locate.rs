//! Finds the rule of an Ingress or an HTTPRoute that a URL leads to. The URL is only compared with
//! the rules: its host is neither resolved nor contacted.

use std::cmp::Reverse;

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::networking::v1::Ingress;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::status::Reason;
use kontiki_client::error::with_reason;
use kontiki_client::objects::{ObjectClient, Resource};
use kontiki_client::typed::Decode as _;
use kontiki_routes::gateway::{GROUP, Gateway, GatewayListener, Method, ParentRef, RouteMatch};
use kontiki_routes::{Case, Host, PathMatch, Pattern, normalize};
use serde_json::Value;
use url::Url;

use super::{ingress, route};
use crate::apply::target::escape;

/// The maximum number of matching rules that are checked for being served.
const MAX_CANDIDATES: usize = 20;
/// The maximum number of undecodable objects that are reported.
const MAX_NOTES: usize = 5;

/// How well a rule fits: by its host, and then by its path. The greatest wins.
type Rank = ((bool, usize), (bool, usize));

pub struct Location {
    pub resource: Resource,
    pub object: Value,
    pub request: UrlRequest,
}

/// The request for a URL, and the rule of the Ingress or HTTPRoute that it matches.
pub struct UrlRequest {
    pub host: String,
    pub is_tls: bool,
    /// The index of the rule: in an HTTPRoute's spec, or in an Ingress's translation.
    pub rule: usize,
    /// Whether the Ingress has an address, or the route a listener for the scheme and the host.
    pub is_served: bool,
}

impl UrlRequest {
    /// The protocol of the listener that this request needs.
    pub fn protocol(&self) -> &'static str {
        if self.is_tls { "HTTPS" } else { "HTTP" }
    }
}

/// Searches one namespace, or all of them if `namespace` is empty. Also returns notes about objects
/// that could not be searched.
pub async fn locate(
    objects: &ObjectClient,
    url: &str,
    namespace: &str,
) -> Result<(Location, Vec<String>)> {
    let url = Url::parse(url).context("invalid URL")?;
    ensure!(matches!(url.scheme(), "http" | "https"), "expected a URL with http or https");
    let mut search = Search {
        host: url.host_str().context("the URL has no host")?.trim_end_matches('.').to_owned(),
        path: normalize(url.path()),
        is_tls: url.scheme() == "https",
        candidates: Vec::new(),
        notes: Vec::new(),
    };
    let ingresses = objects.resource_named("ingresses.networking.k8s.io")?;
    let path = ingresses.path(namespace, "");
    let listed = objects.list(&path, |it| search.visit_ingress(&ingresses, it)).await;
    listed.context("failed to list Ingresses (use -n to search only one namespace)")?;
    if let Ok(routes) = objects.resource_named(&format!("httproutes.{GROUP}")) {
        let path = routes.path(namespace, "");
        let listed = objects.list(&path, |it| search.visit_route(&routes, it)).await;
        listed.context("failed to list HTTPRoutes")?;
    }
    let mut best: Option<Location> = None;
    for (_, mut location) in search.candidates {
        if is_served(objects, &location).await {
            location.request.is_served = true;
            return Ok((location, search.notes));
        }
        best = best.or(Some(location));
    }
    let host = &search.host;
    let path = url.path();
    let message = format!(
        "no Ingress or HTTPRoute has a rule for the host {host} and the path {path}. See `kubectl \
         get ingress -A`."
    );
    match best {
        Some(location) => Ok((location, search.notes)),
        None => {
            let notes = String::from_iter(search.notes.iter().map(|it| format!(" {it}.")));
            Err(with_reason(Reason::NotFound, message + &notes))
        }
    }
}

/// Whether the Ingress has an address, or the route has a listener for the request. A parent whose
/// listeners cannot be read is assumed to serve the route.
async fn is_served(objects: &ObjectClient, location: &Location) -> bool {
    let Location { resource, object, request } = location;
    // Candidates have been decoded before, so neither decoding fails.
    if resource.kind == "Ingress" {
        let status = Ingress::decode(object).ok().and_then(|it| it.status?.load_balancer);
        return status.is_some_and(|it| !it.ingress.or_empty().is_empty());
    }
    let route = route::decode(object).unwrap_or_default();
    for parent in route.status.accepting_parents() {
        let parent = &parent.parent_ref;
        if !matches!(parent.kind.or_empty(), "" | "Gateway") {
            return true;
        }
        let namespace = parent.namespace.as_deref().unwrap_or(route.metadata.namespace.or_empty());
        let namespace = escape(namespace);
        let name = escape(&parent.name);
        let path = format!("/apis/{GROUP}/v1/namespaces/{namespace}/gateways/{name}");
        let Ok(Some(gateway)) = objects.get(&path).await else {
            return true;
        };
        let Ok(gateway) = kontiki_base::json::from_value::<Gateway>(&gateway) else {
            return true;
        };
        if gateway.spec.listeners.iter().any(|it| listens(it, parent, request)) {
            return true;
        }
    }
    false
}

/// Whether a route's `parentRef` selects this listener, and the listener accepts the request.
fn listens(listener: &GatewayListener, parent: &ParentRef, request: &UrlRequest) -> bool {
    let hostname = listener.hostname.as_str();
    listener.protocol == request.protocol()
        && parent.section_name.as_ref().is_none_or(|name| *name == listener.name)
        && parent.port.is_none_or(|port| port == listener.port)
        && (hostname.is_empty() || Host::from_gateway(hostname).covers(&request.host))
}

struct Search {
    host: String,
    path: Vec<u8>,
    is_tls: bool,
    /// The matching rules, best first. Of two equal rules, the older one wins.
    candidates: Vec<(Rank, Location)>,
    notes: Vec<String>,
}

impl Search {
    /// Leaves a note if the object cannot be decoded.
    fn decode<T>(
        &mut self,
        resource: &Resource,
        object: &Value,
        decode: fn(&Value) -> Result<T>,
    ) -> Option<T> {
        let decoded = decode(object);
        if let Err(error) = &decoded
            && self.notes.len() < MAX_NOTES
        {
            let namespace = Meta::new(object).namespace();
            let name = Meta::new(object).name();
            let kind = &resource.kind;
            self.notes.push(format!("{kind} {namespace}/{name} was not searched: {error:#}"));
        }
        decoded.ok()
    }

    fn visit_ingress(&mut self, resource: &Resource, object: &Value) {
        let Some(decoded) = self.decode(resource, object, Ingress::decode) else {
            return;
        };
        for (idx, rule) in ingress::rules(&decoded).iter().enumerate() {
            let hosts = Vec::from_iter(rule.listeners.iter().map(|it| it.host.clone()));
            let paths = Vec::from_iter(rule.matches.iter().map(|it| it.path.clone()));
            self.offer(&hosts, &paths, resource, object, idx);
        }
    }

    /// Adds the matching rules of a route. Matches that need a header, a query parameter or a
    /// method other than GET are skipped.
    fn visit_route(&mut self, resource: &Resource, object: &Value) {
        let Some(route) = self.decode(resource, object, route::decode) else {
            return;
        };
        let hosts = Vec::from_iter(route.spec.hostnames.iter().map(|it| Host::from_gateway(it)));
        for (idx, rule) in route.spec.rules.iter().enumerate() {
            let plain = rule.matches.iter().filter(|it| {
                it.headers.is_empty()
                    && it.query_params.is_empty()
                    && !matches!(&it.method, Some(Method::Http(method)) if method != "GET")
            });
            let paths = Vec::from_iter(plain.map(path_match));
            if rule.matches.is_empty() || !paths.is_empty() {
                self.offer(&hosts, &paths, resource, object, idx);
            }
        }
    }

    /// Adds a rule to the candidates if it matches the URL. An empty list of hosts or paths matches
    /// everything, with the lowest rank.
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

fn path_match(route_match: &RouteMatch) -> PathMatch {
    let path = route_match.path.as_ref();
    let (type_, value) = path.map_or(("", ""), |it| (it.r#type.or_empty(), it.value.as_str()));
    match type_ {
        "Exact" => PathMatch::Exact(value.to_owned()),
        "RegularExpression" => PathMatch::FullRegex(value.to_owned()),
        _ => PathMatch::Prefix(value.trim_end_matches('/').to_owned()),
    }
}
