//! Logs of a container, through the tunnel to its node.

use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::field_error::{FieldError, invalid_status};
use kontiki_apimachinery::pod::HasPhase as _;
use kontiki_apimachinery::pod::node_name;
use kontiki_base::status::Status;
use kontiki_scheme::kind::Subresource;

use crate::authn::service_accounts::limit_key;
use crate::nodes::tunnel::{LogOptions, LogRequest, LogStream};
use crate::request::{Context, Target};
use crate::server::ApiServer;

impl ApiServer {
    /// A container's log.
    pub async fn logs(
        &self,
        context: &Context,
        target: &Target,
        options: LogOptions,
    ) -> Result<LogStream, Status> {
        let target = target.clone().with(Subresource::Log);
        self.authorize(context, "get", &target).await?;
        check_options(&options)?;
        let pod = self.find_or_catch_up(context, &target).await?;
        let pod_uid = pod.header.uid.to_string();
        let pod = pod.typed::<Pod>()?;
        let container = container_of(&pod, options.container.as_deref(), &target.name)?;
        let Some(node) = node_name(&pod) else {
            return Ok(Box::pin(stream::empty()));
        };
        check_started(&pod, &container, &target.name, options.previous)?;
        // When a client follows the log of a running pod, the stream can be silent indefinitely.
        let is_finite = !options.follow || pod.phase().is_terminal();
        let request = LogRequest {
            namespace: target.namespace.clone(),
            pod: target.name.clone(),
            pod_uid,
            options: LogOptions { container: Some(container), ..options },
        };
        let user = Some(limit_key(&context.user.name));
        let log = self.options().node_tunnel.logs(node, user, request).await?;
        if is_finite { wait_for_start(log).await } else { Ok(log) }
    }
}

/// Waits for the first item of a log, so that a node's refusal becomes the status of the response.
/// After the headers, an error can only reset the stream.
async fn wait_for_start(mut log: LogStream) -> Result<LogStream, Status> {
    match log.next().await.transpose()? {
        Some(first) => Ok(stream::iter([Ok(first)]).chain(log).boxed()),
        None => Ok(stream::empty().boxed()),
    }
}

/// Upstream's `ValidatePodLogOptions`.
fn check_options(options: &LogOptions) -> Result<(), Status> {
    let mut errors = Vec::new();
    let mut at_least = |field: &str, value: Option<i64>, least: i64| {
        let detail = match least {
            0 => "must be greater than or equal to 0",
            _ => "must be greater than 0",
        };
        if let Some(value) = value.filter(|value| *value < least) {
            errors.push(FieldError::invalid(field, value, detail));
        }
    };
    at_least("tailLines", options.tail_lines, 0);
    at_least("limitBytes", options.limit_bytes, 1);
    at_least("sinceSeconds", options.since_seconds, 1);
    if options.since_seconds.is_some() && options.since_time.is_some() {
        let detail = "at most one of `sinceTime` or `sinceSeconds` may be specified";
        errors.push(FieldError::forbidden("", detail));
    }
    if errors.is_empty() { Ok(()) } else { Err(invalid_status("", "PodLogOptions", "", &errors)) }
}

/// The container of a request. It can only be omitted if the pod has a single one.
pub(super) fn container_of(
    pod: &Pod,
    requested: Option<&str>,
    name: &str,
) -> Result<String, Status> {
    let [mut main, mut init, mut ephemeral]: [Vec<&str>; 3] = Default::default();
    if let Some(spec) = &pod.spec {
        main.extend(spec.containers.iter().map(|it| it.name.as_str()));
        init.extend(spec.init_containers.iter().flatten().map(|it| it.name.as_str()));
        ephemeral.extend(spec.ephemeral_containers.iter().flatten().map(|it| it.name.as_str()));
    }
    if let Some(requested) = requested.filter(|requested| !requested.is_empty()) {
        if main.iter().chain(&init).chain(&ephemeral).any(|existing| *existing == requested) {
            return Ok(requested.to_owned());
        }
        return Err(Status::bad_request(format!(
            "container {requested} is not valid for pod {name}"
        )));
    }
    let mut message = format!("a container name must be specified for pod {name}");
    match main.as_slice() {
        [only] => return Ok((*only).to_owned()),
        [] => {}
        many => {
            message.push_str(&format!(", choose one of: [{}]", many.join(" ")));
            if !init.is_empty() {
                message.push_str(&format!(" or one of the init containers: [{}]", init.join(" ")));
            }
            if !ephemeral.is_empty() {
                let names = ephemeral.join(" ");
                message.push_str(&format!(" or one of the ephemeral containers: [{names}]"));
            }
        }
    }
    Err(Status::bad_request(message))
}

/// Like upstream's kubelet, fails for a container that has no logs yet, and says what it is waiting
/// for.
fn check_started(pod: &Pod, container: &str, name: &str, previous: bool) -> Result<(), Status> {
    let lists = pod.status.iter().flat_map(|status| {
        [
            &status.container_statuses,
            &status.init_container_statuses,
            &status.ephemeral_container_statuses,
        ]
    });
    let refuse = |message: String| Err(Status::bad_request(message));
    let Some(status) = lists.flatten().flatten().find(|status| status.name == container) else {
        return refuse(format!("container \"{container}\" in pod \"{name}\" is not available"));
    };
    let has_ended = status.last_state.as_ref().is_some_and(|state| state.terminated.is_some());
    let state = status.state.as_ref();
    if previous {
        if has_ended {
            return Ok(());
        }
        let message =
            format!("previous terminated container \"{container}\" in pod \"{name}\" not found");
        return refuse(message);
    }
    if has_ended || state.is_some_and(|state| state.running.is_some() || state.terminated.is_some())
    {
        return Ok(());
    }
    let waiting = format!("container \"{container}\" in pod \"{name}\" is waiting to start");
    match state.and_then(|state| state.waiting.as_ref()?.reason.as_deref()) {
        Some("ErrImagePull") => refuse(format!("{waiting}: image can't be pulled")),
        Some("ImagePullBackOff") => refuse(format!("{waiting}: trying and failing to pull image")),
        Some(reason) => refuse(format!("{waiting}: {reason}")),
        None => refuse(format!("{waiting} - no logs yet")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn typed(pod: &Value) -> Pod {
        kontiki_base::json::from_value(pod).unwrap()
    }

    #[tokio::test]
    async fn refusal_of_the_node_fails_the_request_unless_output_came_first() {
        let line = Ok(bytes::Bytes::from("line"));
        let refusal = Err(Status::bad_request("no log"));
        let refused = wait_for_start(stream::iter([refusal.clone()]).boxed()).await;
        assert_eq!(refused.err(), refusal.clone().err());
        for items in [vec![], vec![line.clone(), line, refusal]] {
            let log = wait_for_start(stream::iter(items.clone()).boxed()).await.unwrap();
            assert_eq!(log.collect::<Vec<_>>().await, items);
        }
    }

    #[test]
    fn container_name_is_required_for_several_containers() {
        let one = json!({"spec": {"containers": [{"name": "app"}]}});
        let two = json!({"spec": {"containers": [{"name": "a"}, {"name": "b"}], "initContainers": [{"name": "i"}]}});
        let one = typed(&one);
        let two = typed(&two);
        assert_eq!(container_of(&one, None, "x").unwrap(), "app");
        assert_eq!(container_of(&two, Some("i"), "x").unwrap(), "i");
        let cases = [
            (
                &two,
                None,
                "a container name must be specified for pod x, choose one of: [a b] or one of the init \
                          containers: [i]",
            ),
            (&one, Some("no"), "container no is not valid for pod x"),
        ];
        for (pod, requested, message) in cases {
            assert_eq!(container_of(pod, requested, "x").unwrap_err().message, message);
        }
    }

    #[test]
    fn waiting_container_has_no_log() {
        let pod = |state: Value| {
            typed(&json!({"status": {"containerStatuses": [{"name": "a", "state": state}]}}))
        };
        let waiting = pod(json!({"waiting": {"reason": "ContainerCreating"}}));
        let status = check_started(&waiting, "a", "x", false).unwrap_err();
        assert_eq!(
            status.message,
            "container \"a\" in pod \"x\" is waiting to start: ContainerCreating"
        );
        let running = pod(json!({"running": {}}));
        assert!(check_started(&running, "a", "x", false).is_ok());
        let status = check_started(&running, "a", "x", true).unwrap_err();
        assert_eq!(status.message, "previous terminated container \"a\" in pod \"x\" not found");
    }
}
