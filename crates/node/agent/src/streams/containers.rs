//! Finds the container that a request refers to.

use kontiki_base::status::Reason;
use kontiki_runtime::{Container, ContainerState, labels};

use super::{Failure, StreamServer};

/// Ids of a container's attempts, the newest first.
pub(super) async fn attempts(
    server: &StreamServer,
    pod_uid: &str,
    container: &str,
) -> Result<Vec<String>, Failure> {
    let mut selector = server.node.pod_label_selector(&server.cache.running_uid(pod_uid));
    selector.push((labels::CONTAINER, container.to_owned()));
    let mut found = server
        .runtime
        .list(selector)
        .await
        .map_err(|error| Failure::new(Reason::ServiceUnavailable, error.to_string()))?;
    found.sort_by_key(|line| {
        let attempt = line.labels.get(labels::ATTEMPT);
        std::cmp::Reverse(attempt.and_then(|text| text.parse::<u32>().ok()))
    });
    Ok(found.into_iter().map(|line| line.id).collect())
}

fn refuse(message: String) -> Failure {
    Failure::new(Reason::InternalError, message)
}

pub(super) async fn newest(
    server: &StreamServer,
    pod_uid: &str,
    container: &str,
) -> Result<Container, Failure> {
    let attempts = attempts(server, pod_uid, container).await?;
    let newest =
        attempts.first().ok_or_else(|| refuse(format!("container not found (\"{container}\")")))?;
    Ok(server.runtime.inspect(newest).await?)
}

pub(super) async fn running(
    server: &StreamServer,
    pod_uid: &str,
    container: &str,
) -> Result<Container, Failure> {
    let found = newest(server, pod_uid, container).await?;
    let state = match found.state {
        ContainerState::Running { .. } => return Ok(found),
        ContainerState::Created => "CONTAINER_CREATED",
        ContainerState::Exited { .. } => "CONTAINER_EXITED",
    };
    Err(refuse(format!("container is in {state} state")))
}
