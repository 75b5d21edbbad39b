//! Dispatches a parsed request to the module that answers it.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::middleware::from_fn;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use kontiki_apiserver::revocation::OpenConnections;
use kontiki_apiserver::{ApiServer, Context};
use kontiki_base::metrics::METRICS;
use kontiki_base::status::{Reason, Status};

use crate::discovery::Discovery;
use crate::health::{self, Check};
use crate::openapi::OpenApi;
use crate::openapi_v2::OpenApiV2;
use crate::query::Query;
use crate::respond::{self, Response};
use crate::route::{Parsed, Route};
use crate::version::Build;
use crate::watch::Encoded;
use crate::{aggregate, codec, discovery, layers, openid, path, request_info, rest, version};

/// What the gateway is made with.
#[derive(Default)]
pub struct GatewayOptions {
    /// `host:port` that discovery names as the server's address.
    pub advertise: String,
    /// The build information for `/version`.
    pub build: Build,
    /// Checks behind `/livez` and `/readyz`, besides `ping`.
    pub checks: Vec<Check>,
}

/// What every request shares.
pub(crate) struct Gateway {
    pub(crate) api: ApiServer,
    pub(crate) build: Build,
    pub(crate) checks: Vec<Check>,
    pub(crate) discovery: Discovery,
    pub(crate) openapi: OpenApi,
    pub(crate) openapi_v2: OpenApiV2,
    pub(crate) encoded: Arc<Encoded>,
}

impl Gateway {
    /// A random UUID, for a request that comes without an id.
    pub(crate) fn new_id(&self) -> HeaderValue {
        let id = self.api.options().random.uuid();
        HeaderValue::try_from(id).expect("a UUID is hex digits and hyphens")
    }

    pub(crate) fn now_unix_ms(&self) -> u64 {
        self.api.options().clock.unix_ms()
    }
}

/// The REST face.
pub fn router(api: ApiServer, options: GatewayOptions) -> Router {
    let gateway = Arc::new(Gateway {
        api,
        build: options.build,
        checks: options.checks,
        discovery: Discovery::new(&options.advertise),
        openapi: OpenApi::default(),
        openapi_v2: OpenApiV2::default(),
        encoded: Arc::default(),
    });
    Router::new().fallback(layers::serve).with_state(gateway)
}

/// The APIs that are served on one port: REST, and optionally gRPC.
#[derive(Clone)]
pub struct Faces {
    rest: Router,
    grpc: Option<Router>,
    pub(crate) connections: OpenConnections,
}

impl From<Router> for Faces {
    fn from(rest: Router) -> Self {
        Self {
            rest,
            grpc: None,
            connections: OpenConnections::default(),
        }
    }
}

impl Faces {
    /// Both.
    pub fn with_grpc(rest: Router, grpc: Router) -> Self {
        // As for REST: its trace is followed, and a panic in a request over HTTP/1.1 does not end the process.
        let grpc = Some(grpc.layer(from_fn(layers::enclosed)));
        Self {
            grpc,
            ..rest.into()
        }
    }

    /// Registers the connections that present a client certificate, so that a revocation can close them.
    pub fn tracking(self, connections: OpenConnections) -> Self {
        Self {
            connections,
            ..self
        }
    }

    /// The one that a request is for, whatever its path.
    pub(crate) fn of(&self, request: &Request) -> &Router {
        match &self.grpc {
            Some(grpc) if codec::is_grpc(request.headers()) => grpc,
            _ => &self.rest,
        }
    }
}

/// Answers a request that was authenticated and has a seat.
pub(crate) async fn answer(
    gateway: &Arc<Gateway>,
    parsed: &Parsed,
    context: Context,
    request: Request,
) -> Response {
    let line = (request.method().clone(), request.uri().clone());
    let known = match known_elsewhere(gateway, parsed, &context, line).await {
        Ok(known) => known,
        Err(status) => return respond::status(&status),
    };
    let parsed = known.as_ref().unwrap_or(parsed);
    let answered = dispatch(gateway, parsed, context, request).await;
    answered.unwrap_or_else(|status| respond::status(&status))
}

/// If the path is unknown, its kind may just have been defined, and this replica may lag. So ask the leader for the current
/// kinds.
async fn known_elsewhere(
    gateway: &Gateway,
    parsed: &Parsed,
    context: &Context,
    (method, uri): (Method, Uri),
) -> Result<Option<Parsed>, Status> {
    let is_custom = uri.path().starts_with("/apis/");
    let leads_nowhere = match &parsed.route {
        Route::Unknown => true,
        Route::Refused(status) => status.reason == Reason::NotFound,
        _ => false,
    };
    if !is_custom || !leads_nowhere {
        return Ok(None);
    }
    let before = gateway.api.kinds();
    let kinds = gateway.api.kinds_of_leader(context).await?;
    let again = || Parsed::of(&kinds, &method, &uri);
    Ok((!kinds.is_same(&before)).then(again))
}

async fn dispatch(
    gateway: &Arc<Gateway>,
    parsed: &Parsed,
    context: Context,
    mut request: Request,
) -> Result<Response, Status> {
    match &parsed.route {
        Route::Resource(resource) => {
            return rest::serve(gateway, resource, parsed, context, request).await;
        }
        Route::Unknown => {
            let served = aggregate::serve(gateway, &context, parsed, &mut request).await;
            if let Some(answer) = served {
                return answer;
            }
        }
        // Malformed requests are refused for everyone. Whether a resource exists is only revealed to users who would be allowed
        // to read it.
        Route::Refused(status) if status.reason != Reason::NotFound => return Err(status.clone()),
        _ => {}
    }
    if !parsed.is_health() {
        let (method, path) = (request.method().clone(), request.uri().path().to_owned());
        request_info::authorize(gateway, &context, &parsed.query, &method, &path).await?;
    }
    match &parsed.route {
        Route::Refused(status) => Err(status.clone()),
        Route::Unknown => aggregated_document(gateway, parsed, &request),
        _ if !matches!(*request.method(), Method::GET | Method::HEAD) => {
            Err(path::no_such_method())
        }
        route => {
            let headers = request.headers();
            document(gateway, route, &parsed.query, headers).await
        }
    }
}

fn not_found() -> Result<Response, Status> {
    Ok(respond::text(StatusCode::NOT_FOUND, "404 page not found\n"))
}

/// Documents about aggregated API servers: the OpenAPI document of a version, or the discovery document of a group.
fn aggregated_document(
    gateway: &Gateway,
    parsed: &Parsed,
    request: &Request,
) -> Result<Response, Status> {
    let (path, headers) = (request.uri().path(), request.headers());
    if let Some(document) = aggregate::description(&gateway.api, path) {
        return Ok(crate::openapi::of_other(&document, headers, &parsed.query));
    }
    match aggregate::group(&gateway.api, path) {
        Some(group) => discovery::answer(&group, headers),
        None if path::is_in_built_in_group(path) => Err(path::no_such_resource()),
        None => not_found(),
    }
}

/// Everything that is not a resource: health checks, metrics, discovery, OpenAPI, OpenID.
async fn document(
    gateway: &Gateway,
    route: &Route,
    query: &Query,
    headers: &HeaderMap,
) -> Result<Response, Status> {
    let kinds = gateway.api.kinds();
    match route {
        Route::Health(path) => Ok(health::answer(&gateway.checks, path, query).await),
        Route::Paths => discovery::paths(&gateway.api, &kinds, headers),
        Route::Version => version::answer(gateway.build, headers, query),
        Route::Metrics => Ok(respond::plain(
            StatusCode::OK,
            "text/plain; version=0.0.4; charset=utf-8",
            METRICS.render().into(),
        )),
        Route::CoreVersions => gateway.discovery.core_versions(headers),
        Route::Groups => gateway.discovery.groups(&gateway.api, &kinds, headers),
        Route::Group(group) => discovery::group(&kinds, group, headers),
        Route::Resources(group, version) => discovery::resources(&kinds, group, version, headers),
        Route::Jwks => Ok(openid::jwks(&gateway.api)),
        Route::OpenIdConfiguration => Ok(openid::configuration(&gateway.api)),
        Route::OpenApiV2 => {
            let others = gateway.api.descriptions();
            Ok(gateway.openapi_v2.answer(&kinds, &others, headers))
        }
        Route::OpenApiIndex => gateway
            .openapi
            .index(&kinds, &gateway.api.descriptions(), headers),
        Route::OpenApi(group, version) => {
            gateway
                .openapi
                .document(&kinds, (group, version), headers, query)
        }
        Route::Resource(_) | Route::Refused(_) | Route::Unknown => not_found(),
    }
}
