//! The state that all REST handlers share.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::HeaderValue;
use kontiki_apiserver::FindingsSource;
use kontiki_apiserver::{ApiServer, Context};
use kontiki_base::status::Status;

use crate::discovery::Discovery;
use crate::discovery::openapi::OpenApi;
use crate::discovery::openapi_v2::OpenApiV2;
use crate::discovery::version::BuildInfo;
use crate::encoding::watch::FrameCache;
use crate::health::Check;

/// Turns an authorized request into the JSON body of a 200 response.
pub type PathHandler = Box<dyn Fn(Request) -> Body + Send + Sync>;

/// Authorizes a request itself, and returns the JSON body of a 200 response.
pub type AuthorizingHandler<B = Bytes> =
    Box<dyn Fn(Context, Request<B>) -> BoxFuture<'static, Result<String, Status>> + Send + Sync>;

#[derive(Default)]
pub struct RestOptions {
    /// The `host:port` that discovery reports as the server's address.
    pub advertise: String,
    /// Reported by `/version`.
    pub build: BuildInfo,
    /// The part of the cluster's ID that survives restores. Reported by `/version?clusterId=true`.
    pub cluster_id: String,
    /// The checks behind `/livez` and `/readyz`, in addition to `ping`.
    pub checks: Vec<Check>,
    /// Serves the paths below `/notifications`.
    pub notifications: Option<AuthorizingHandler>,
    /// Serves the paths below `/images`, and sets its own limits on the size and time of uploads.
    pub images: Option<AuthorizingHandler<Body>>,
    /// Serves `/releases` and the paths below it.
    pub releases: Option<AuthorizingHandler>,
    /// Serves `/volumebackups` and the paths below it.
    pub volume_backups: Option<PathHandler>,
    /// Serves `GET /settings`.
    pub settings: Option<PathHandler>,
    /// Provides `GET /findings`, and the metrics of the findings.
    pub findings: Option<Arc<dyn FindingsSource>>,
}

pub struct AppState {
    pub api: ApiServer,
    pub build: BuildInfo,
    pub cluster_id: String,
    pub checks: Vec<Check>,
    pub notifications: Option<AuthorizingHandler>,
    pub images: Option<AuthorizingHandler<Body>>,
    pub releases: Option<AuthorizingHandler>,
    pub volume_backups: Option<PathHandler>,
    pub settings: Option<PathHandler>,
    pub findings: Option<Arc<dyn FindingsSource>>,
    pub discovery: Discovery,
    pub openapi: OpenApi,
    pub openapi_v2: OpenApiV2,
    pub frame_cache: Arc<FrameCache>,
}

impl AppState {
    pub fn new(api: ApiServer, options: RestOptions) -> Self {
        Self {
            api,
            build: options.build,
            cluster_id: options.cluster_id,
            checks: options.checks,
            notifications: options.notifications,
            images: options.images,
            releases: options.releases,
            volume_backups: options.volume_backups,
            settings: options.settings,
            findings: options.findings,
            discovery: Discovery::new(&options.advertise),
            openapi: OpenApi::default(),
            openapi_v2: OpenApiV2::default(),
            frame_cache: Arc::default(),
        }
    }

    pub fn new_audit_id(&self) -> HeaderValue {
        let id = self.api.options().random.uuid();
        HeaderValue::try_from(id).expect("a UUID is a valid header value")
    }

    pub fn now_unix_ms(&self) -> u64 {
        self.api.options().clock.unix_ms()
    }
}
