//! Serves the records of releases, and lets the leader end a release whose command has disappeared.
//!
//! The leader runs the same code as the command. Its requests pass through this replica's REST
//! router as the release's author, so authorization, admission and the audit log apply to each.

use std::sync::Arc;

use anyhow::Result;
use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use futures::future::BoxFuture;
use http::header::{ACCEPT, CONTENT_TYPE, HeaderName, HeaderValue, USER_AGENT};
use kontiki_actions::release::{Abandoned, Project, end_abandoned};
use kontiki_apiserver::{ApiServer, User};
use kontiki_client::api::Transport;
use kontiki_client::https;
use kontiki_consensus::Consensus;
use kontiki_release_store::{Resume, Takeover, serve, supervise};
use kontiki_replication::while_leader;
use kontiki_rest::AuthorizingHandler;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

/// Large enough for a list of some thousands of pods.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

pub(crate) fn handler(consensus: &Consensus, api: &ApiServer) -> AuthorizingHandler {
    let consensus = consensus.clone();
    let api = api.clone();
    Box::new(move |context, request| {
        let consensus = consensus.clone();
        let api = api.clone();
        Box::pin(async move { serve(&consensus, &api, &context, request).await })
    })
}

/// Watches the locks of projects while this replica is the leader.
pub(crate) async fn run(consensus: Consensus, rest: Router) {
    let resume: Resume = Arc::new(move |takeover| Box::pin(resume(rest.clone(), takeover)));
    let leadership = consensus.leadership();
    while_leader(consensus, leadership, |store| supervise(store, resume.clone())).await;
}

/// Ends a release on a thread of its own, because the futures of commands are not `Send`. Dropping
/// the returned future stops that thread.
async fn resume(rest: Router, takeover: Takeover) -> Result<(), String> {
    let api = Arc::new(AsUser { rest, user: takeover.author });
    let abandoned = Abandoned {
        project: Project::new(&takeover.namespace, &takeover.project),
        token: takeover.token,
        commit: takeover.commit,
        supervision: takeover.supervision,
        progress: takeover.progress,
        contents: takeover.contents,
    };
    let cancellation = CancellationToken::new();
    let _cancel_on_drop = cancellation.clone().drop_guard();
    let ending = tokio::task::spawn_blocking(move || {
        let ending = Box::pin(end_abandoned(api, abandoned));
        Handle::current().block_on(cancellation.run_until_cancelled(ending))
    });
    match ending.await {
        Ok(Some(result)) => result.map_err(|error| format!("{error:#}")),
        Ok(None) => Err("the replica has stopped".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Calls the replica's REST router as a user who was authenticated earlier.
struct AsUser {
    rest: Router,
    user: User,
}

impl Transport for AsUser {
    fn request<'a>(
        &'a self,
        method: &'a str,
        path: &'a str,
        headers: &'a [(HeaderName, &'static str)],
        body: Bytes,
    ) -> BoxFuture<'a, Result<https::Response>> {
        Box::pin(async move {
            let mut request = http::Request::builder()
                .method(method)
                .uri(path)
                .header(ACCEPT, "application/json")
                .header(CONTENT_TYPE, "application/json")
                .header(USER_AGENT, "kontiki/takeover")
                .extension(self.user.clone())
                .body(Body::from(body))?;
            for (name, value) in headers {
                request.headers_mut().insert(name, HeaderValue::from_static(value));
            }
            let Ok(response) = self.rest.clone().oneshot(request).await;
            let code = response.status().as_u16();
            let warnings = https::warnings(response.headers());
            let body = to_bytes(response.into_body(), MAX_RESPONSE_BYTES).await?;
            Ok(https::Response { code, body, warnings })
        })
    }
}
