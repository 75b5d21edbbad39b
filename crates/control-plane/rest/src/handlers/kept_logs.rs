//! Serves `pods/log?kept=true`. Nodes keep the logs of failed and deleted pods. This handler lists
//! such pods, or returns the kept log of one container.

use http::StatusCode;
use kontiki_apiserver::{ApiServer, Context, KeptLogOptions, LogOptions, Target};
use kontiki_base::status::{Reason, Status};
use serde_json::json;

use crate::encoding::respond::{self, Response};
use crate::routing::query::{Query, log_options};

pub async fn serve(
    api: &ApiServer,
    context: &Context,
    target: &Target,
    query: &Query,
) -> Result<Response, Status> {
    if (LogOptions { container: None, ..log_options(query)? }) != LogOptions::default() {
        let message = "with kept=true, only the parameters container, uid, node and workload are \
                       allowed";
        return Err(Status::bad_request(message));
    }
    let options = KeptLogOptions {
        uid: query.text("uid"),
        node: query.text("node"),
        workloads: query.all("workload").map(str::to_owned).collect(),
    };
    let has_logs = options.uid.is_some();
    let mut list = api.kept_logs(context, target, options).await?;
    let Some(container) = query.text("container") else {
        let body = json!(list).to_string();
        return Ok(respond::with_body(StatusCode::OK, "application/json", body.into()));
    };
    if !has_logs && let Some(pod) = list.items.drain(..).max_by_key(|pod| pod.ended_unix_ms) {
        let uid = Some(pod.uid);
        let node = Some(pod.node);
        let options = KeptLogOptions { uid, node, workloads: Vec::new() };
        list = api.kept_logs(context, target, options).await?;
    }
    let mut runs = list.items.into_iter().next().map(|pod| pod.runs).unwrap_or_default();
    runs.retain(|run| run.container == container);
    if runs.is_empty() {
        let mut message =
            format!("no log of container {container:?} in pod {:?} was kept", target.name);
        if list.missing_nodes > 0 {
            message +=
                &format!(" by the nodes that answered ({} did not answer)", list.missing_nodes);
        }
        return Err(Status::new(Reason::NotFound, message));
    }
    runs.sort_by_key(|run| run.attempt);
    let text: String = runs.into_iter().filter_map(|run| run.log).collect();
    Ok(respond::with_body(StatusCode::OK, "text/plain", text.into()))
}
