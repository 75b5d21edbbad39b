//! Runs the endpoints that correspond to commands. They can list a whole cluster and simulate the
//! scheduler, so each request is authenticated first, waits for a slot, runs off the threads that
//! serve the API, and has a time limit.

mod input;
mod manifests;
mod objects;
mod slots;

use std::time::Duration;

use anyhow::Result;
use axum::extract::Request;
use kontiki_base::status::{Reason, Status};
use kontiki_client::api::Transport;
use kontiki_client::diff::Difference;
use kontiki_client::objects::ObjectClient;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use self::input::read_query;
use self::slots::Slots;
use crate::respond::{read_json, to_status};
use crate::session::Viewer;

/// The time limit of a request that has a slot, as for requests to the API.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of differences that are sent for one version or object.
const MAX_DIFFERENCES: usize = 2000;

#[derive(Default)]
pub struct Endpoints {
    slots: Slots,
}

/// A parsed request.
enum Call {
    Explain(objects::Query),
    History(objects::Query),
    Diff(objects::DiffQuery),
    Undo(objects::UndoRequest),
    Plan(manifests::PlanRequest),
    Apply(manifests::ApplyRequest),
}

impl Endpoints {
    /// `transport` must carry the viewer's credentials. `namespace` replaces the viewer's default
    /// one.
    pub async fn serve(
        &self,
        request: Request,
        transport: Box<dyn Transport>,
        namespace: Option<&str>,
    ) -> Result<Value, Status> {
        let viewer = Viewer::identify(&*transport).await?;
        let namespace = namespace.unwrap_or(viewer.home_namespace()).to_owned();
        // Acquired before the body is read, so that waiting requests hold little memory.
        let slot = self.slots.acquire(&viewer.username).await?;
        let call = tokio::time::timeout(TIMEOUT, Call::read(request))
            .await
            .map_err(|_| Status::bad_request("timed out reading the request body"))??;
        // A write continues if the viewer disconnects, so that closing a tab does not apply half of
        // a plan.
        let is_write = matches!(call, Call::Undo(_) | Call::Apply(_));
        let abandoned = CancellationToken::new();
        let _abandon_on_drop = (!is_write).then(|| abandoned.clone().drop_guard());
        let runtime = Handle::current();
        let work = tokio::task::spawn_blocking(move || {
            let _slot = slot;
            runtime.block_on(async {
                let running = tokio::time::timeout(TIMEOUT, call.run(transport, namespace));
                abandoned.run_until_cancelled(running).await?.ok()
            })
        });
        match work.await {
            Ok(Some(outcome)) => outcome.map_err(to_status),
            Ok(None) => {
                let caveat = if is_write { ". Some changes may have been made." } else { "" };
                let message = format!("the request took longer than {TIMEOUT:?}{caveat}");
                Err(Status::new(Reason::Timeout, message))
            }
            Err(error) => Err(Status::internal(format!("the request failed: {error}"))),
        }
    }
}

impl Call {
    async fn read(request: Request) -> Result<Self, Status> {
        let name = crate::endpoint_of(&request).unwrap_or_default().to_owned();
        match name.as_str() {
            "explain" => read_query(&request).map(Self::Explain),
            "history" => read_query(&request).map(Self::History),
            "diff" => read_query(&request).map(Self::Diff),
            "undo" => read_json(request).await.map(Self::Undo),
            "plan" => read_json(request).await.map(Self::Plan),
            "apply" => read_json(request).await.map(Self::Apply),
            _ => Err(Status::new(Reason::NotFound, "the dashboard has no such endpoint")),
        }
    }

    async fn run(self, transport: Box<dyn Transport>, namespace: String) -> Result<Value> {
        let client = ObjectClient::discover(transport, namespace).await?;
        match self {
            Self::Explain(query) => objects::explain(&client, query).await,
            Self::History(query) => objects::history(&client, query).await,
            Self::Diff(query) => objects::diff(&client, query).await,
            Self::Undo(request) => objects::undo(&client, request).await,
            Self::Plan(request) => manifests::plan(&client, request).await,
            Self::Apply(request) => manifests::apply(&client, request).await,
        }
    }
}

/// Replaces the differences beyond the limit with one that says how many there were.
fn abridge(mut differences: Vec<Difference>) -> Vec<Difference> {
    if differences.len() > MAX_DIFFERENCES {
        let path = format!("… and {} more", differences.len() - MAX_DIFFERENCES);
        differences.truncate(MAX_DIFFERENCES);
        differences.push(Difference { path, old: None, new: None });
    }
    differences
}

fn differences_json(differences: Vec<Difference>) -> Value {
    abridge(differences).iter().map(Difference::to_json).collect()
}
