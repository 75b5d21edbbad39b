//! Parses a request line: the route, the query, and whether the request is long-running.

use std::time::Duration;

use http::{Method, Uri};
use kontiki_apiserver::Target;
use kontiki_base::status::Status;
use kontiki_kinds::Kinds;
use kontiki_scheme::kind::Subresource;

use crate::routing::path::{self, Resource};
use crate::routing::query::Query;

pub enum Route {
    /// `/livez`, `/readyz`, `/healthz`, and single checks below them.
    Health(String),
    /// `/`: the list of paths.
    Paths,
    Version,
    Metrics,
    /// `/metrics/slis`: the results of the health checks.
    HealthMetrics,
    /// `/history`: the latest changes of all kinds.
    History,
    /// `/findings`: what is wrong with the cluster.
    Findings,
    /// `/volumebackups` and the paths below it.
    VolumeBackups,
    /// `/settings`: the settings that each replica uses.
    Settings,
    /// The paths below `/notifications`: tests and silences.
    Notifications,
    /// The paths below `/images`: the images that the cluster keeps.
    Images,
    /// `/releases` and the paths below it: the releases of projects, and their locks.
    Releases,
    /// `/api`: versions of the core group.
    CoreVersions,
    /// `/apis`: all other groups.
    Groups,
    /// `/apis/GROUP`.
    Group(String),
    /// `/api/v1` or `/apis/GROUP/VERSION`: its resources.
    Resources(String, String),
    /// `/openapi/v2`: one document for all group versions.
    OpenApiV2,
    /// `/openapi/v3`: the index of documents.
    OpenApiIndex,
    /// `/openid/v1/jwks`: the public keys for ServiceAccount tokens.
    Jwks,
    /// `/.well-known/openid-configuration`: the issuer of ServiceAccount tokens.
    OpenIdConfiguration,
    /// `/openapi/v3/PATH`: the document of one group version.
    OpenApi(String, String),
    /// An object or a collection.
    Resource(Box<Resource>),
    /// The URL is invalid or names an unknown resource.
    Invalid(Status),
    /// Not a path of this server. It may belong to an aggregated API server.
    Unknown,
}

pub struct ParsedRequest {
    pub route: Route,
    pub query: Query,
    /// Watches, logs, connections to pods and transfers of images have no timeout and do not count
    /// as requests in flight.
    pub is_long_running: bool,
    /// The `timeout` parameter.
    pub timeout: Option<Duration>,
}

impl ParsedRequest {
    /// Errors become `Route::Invalid`, so that they are only reported after authentication.
    pub fn new(kinds: &Kinds, method: &Method, uri: &Uri) -> Self {
        let parsed_query =
            Query::parse(uri.query()).and_then(|query| Ok((query.timeout()?, query)));
        let (query, timeout, route) = match parsed_query {
            Ok((timeout, query)) => (query, timeout, route(kinds, uri.path())),
            Err(status) => (Query::default(), None, Route::Invalid(status)),
        };
        let is_long_running = match &route {
            Route::Resource(resource) if is_connect_request(resource) => true,
            Route::Resource(resource) => {
                *method == Method::GET && is_long_running(resource, &query)
            }
            Route::Images => *method != Method::GET,
            // This may be a watch on an aggregated API server.
            Route::Unknown => *method == Method::GET && query.flag("watch"),
            _ => false,
        };
        Self { route, query, is_long_running, timeout }
    }

    /// The target of a resource request.
    pub fn target(&self) -> Option<&Target> {
        match &self.route {
            Route::Resource(resource) => Some(&resource.target),
            _ => None,
        }
    }

    /// The verb for authorization, audit and flow control.
    pub fn verb(&self, method: &Method) -> &'static str {
        let Route::Resource(resource) = &self.route else {
            return path_verb(method);
        };
        match *method {
            Method::GET | Method::HEAD if is_watch(resource, &self.query) => "watch",
            Method::GET | Method::HEAD if resource.is_collection() => "list",
            Method::GET | Method::HEAD => "get",
            Method::PUT => "update",
            Method::PATCH => "patch",
            Method::DELETE if resource.is_collection() => "deletecollection",
            Method::DELETE => "delete",
            Method::POST => "create",
            _ => "",
        }
    }

    /// The field selector, if it affects authorization. The deprecated `/watch/` paths ignore
    /// selectors.
    pub fn field_selector(&self, verb: &str) -> Option<&str> {
        let is_legacy_watch = matches!(&self.route, Route::Resource(resource) if resource.watch);
        let selects = matches!(verb, "list" | "watch" | "deletecollection") && !is_legacy_watch;
        if selects { self.query.get("fieldSelector") } else { None }
    }

    /// Whether flow control applies. It applies to watches until they are established, but not to
    /// other long-running requests.
    pub fn needs_seat(&self) -> bool {
        let is_watch = match &self.route {
            Route::Resource(resource) => is_watch(resource, &self.query),
            _ => false,
        };
        !self.is_health() && (is_watch || !self.is_long_running)
    }

    pub fn is_issuer_discovery(&self) -> bool {
        matches!(self.route, Route::Jwks | Route::OpenIdConfiguration)
    }

    pub fn is_health(&self) -> bool {
        matches!(self.route, Route::Health(_))
    }
}

/// The verb of a non-resource request.
fn path_verb(method: &Method) -> &'static str {
    match *method {
        Method::GET => "get",
        Method::HEAD => "head",
        Method::POST => "post",
        Method::PUT => "put",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        Method::OPTIONS => "options",
        _ => "",
    }
}

/// Whether a GET is a watch.
pub fn is_watch(resource: &Resource, query: &Query) -> bool {
    resource.watch || (resource.is_collection() && query.flag("watch"))
}

/// Whether the request is forwarded to a node or a pod.
fn is_connect_request(resource: &Resource) -> bool {
    resource.target.subresource.is_some_and(Subresource::is_connect)
}

fn is_long_running(resource: &Resource, query: &Query) -> bool {
    // A request for kept logs asks many nodes, so flow control must count it.
    let is_log = resource.target.subresource == Some(Subresource::Log) && !query.flag("kept");
    is_watch(resource, query) || is_log
}

fn route(kinds: &Kinds, path: &str) -> Route {
    let trimmed = path.trim_end_matches('/');
    match trimmed {
        "" => return Route::Paths,
        "/version" => return Route::Version,
        "/metrics" => return Route::Metrics,
        "/metrics/slis" => return Route::HealthMetrics,
        "/history" => return Route::History,
        "/findings" => return Route::Findings,
        "/api" => return Route::CoreVersions,
        "/apis" => return Route::Groups,
        "/openapi/v2" => return Route::OpenApiV2,
        "/openapi/v3" => return Route::OpenApiIndex,
        "/settings" => return Route::Settings,
        "/openid/v1/jwks" => return Route::Jwks,
        "/.well-known/openid-configuration" => return Route::OpenIdConfiguration,
        _ => {}
    }
    let segments: Vec<&str> = trimmed.split('/').skip(1).collect();
    match segments.as_slice() {
        ["livez" | "readyz" | "healthz"] | ["livez" | "readyz" | "healthz", _] => {
            Route::Health(trimmed[1..].to_owned())
        }
        ["notifications", _] => Route::Notifications,
        ["images", _, ..] => Route::Images,
        ["releases", ..] => Route::Releases,
        ["volumebackups", ..] => Route::VolumeBackups,
        ["openapi", "v3", "api", version] => openapi(kinds, "", version),
        ["openapi", "v3", "apis", group, version] => openapi(kinds, group, version),
        ["api", version] => resources(kinds, "", version),
        ["apis", group] if kinds.has_group(group) => Route::Group((*group).to_owned()),
        ["apis", group, version] => resources(kinds, group, version),
        ["api", version, rest @ ..] => resource(kinds, "", version, rest),
        ["apis", group, version, rest @ ..] => resource(kinds, group, version, rest),
        _ => Route::Unknown,
    }
}

fn resources(kinds: &Kinds, group: &str, version: &str) -> Route {
    if kinds.has_version(group, version) {
        return Route::Resources(group.to_owned(), version.to_owned());
    }
    Route::Unknown
}

fn openapi(kinds: &Kinds, group: &str, version: &str) -> Route {
    if kinds.has_version(group, version) {
        return Route::OpenApi(group.to_owned(), version.to_owned());
    }
    Route::Unknown
}

fn resource(kinds: &Kinds, group: &str, version: &str, rest: &[&str]) -> Route {
    if !kinds.has_version(group, version) {
        return Route::Unknown;
    }
    match path::resolve(kinds, group, version, rest) {
        Ok(resource) => Route::Resource(Box::new(resource)),
        Err(status) => Route::Invalid(status),
    }
}
