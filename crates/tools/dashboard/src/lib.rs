//! The dashboard: the page in `assets/`, and the endpoints that give it the answers of Kontiki's
//! commands.
//!
//! ```text
//! browser ─▶ replica ([`replica`]) ──────────────▶ endpoints ─▶ the replica's own routers, with the browser's credentials
//!         ─▶ gateway ([`mount_on_gateway`]) ─────▶ a replica
//!         ─▶ `kontiki dashboard` ([`local`]) ────▶ endpoints ─▶ any replica, with the kubeconfig's credentials
//! ```
//! The endpoints have no rights of their own: all that they read or write is a request to the
//! public API. See `docs/design/dashboard.md`.

mod assets;
mod endpoints;
mod health;
pub mod local;
mod manual;
pub mod replica;
mod respond;
mod session;
#[cfg(test)]
mod tests;

use axum::Router;
use axum::extract::Request;
use axum::routing::{MethodRouter, any};
use kontiki_base::status::{Reason, Status};
use kontiki_rest::pages;
use tower::ServiceExt as _;

/// The path of the page. Its assets are below it.
const ROOT: &str = "/dashboard/";
const API_ROOT: &str = "/dashboard/api/";

/// Adds the page to the router of a gateway, which forwards the endpoints like any other request.
pub fn mount_on_gateway(relay: Router, is_enabled: bool) -> Router {
    let forward = relay.clone();
    let handle = move |request: Request| async move {
        if endpoint_of(&request).is_none() {
            return assets::serve(&request);
        }
        let Ok(response) = forward.oneshot(request).await;
        response
    };
    mount(relay, is_enabled.then(|| any(handle)))
}

/// Routes the dashboard's paths to a handler or, without one, to an error that says that it is
/// turned off.
fn mount(api: Router, handler: Option<MethodRouter>) -> Router {
    let turned_off = || async {
        let message = "the dashboard is turned off on this server. Run `kontiki dashboard` \
                       instead.";
        respond::error(&Status::new(Reason::NotFound, message))
    };
    let handler = handler.unwrap_or_else(|| any(turned_off));
    let routes = Router::new()
        .route(ROOT.trim_end_matches('/'), handler.clone())
        .route(ROOT, handler.clone())
        .route(&format!("{ROOT}{{*path}}"), handler);
    api.merge(pages::with_common_layers(routes))
}

/// The name of the endpoint that a request is for.
fn endpoint_of(request: &Request) -> Option<&str> {
    request.uri().path().strip_prefix(API_ROOT)
}
