//! Implements the stream features that only pods with Docker options have: running a command as
//! another user, sending a signal, and attaching without missing any output.

use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, future, stream};
use k8s_openapi::api::core::v1::Pod;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_base::status::Reason;
use kontiki_pod_options::EXEC_REFUSAL;
use kontiki_pod_options::exec::is_non_root;
use kontiki_runtime::{
    AttachSpec, Container, ContainerState, ExecSpec, LogOptions, Output, Session, Streams, labels,
};

use super::{Failure, StreamServer};

/// The signals that a client may send.
const SIGNALS: [&str; 2] = ["SIGINT", "SIGTERM"];

/// Starts a command as `user`, if the pod's spec allows that user.
pub(super) async fn exec_as(
    server: &StreamServer,
    pod_uid: &str,
    (name, container): (&str, &Container),
    user: &str,
    spec: &ExecSpec,
) -> Result<Session, Failure> {
    let pod = pod_with_options(server, pod_uid, container)?;
    Ok(match allowed_user(&pod, name, user)? {
        Some(user) => server.runtime.exec_session_as(&container.id, &user, spec).await?,
        None => server.runtime.exec_session(&container.id, spec).await?,
    })
}

pub(super) async fn signal(
    server: &StreamServer,
    pod_uid: &str,
    container: &Container,
    signal: &str,
) -> Result<(), Failure> {
    pod_with_options(server, pod_uid, container)?;
    if !SIGNALS.contains(&signal) {
        let message = format!("cannot send {signal:?}: expected {}", SIGNALS.join(" or "));
        return Err(Failure::new(Reason::BadRequest, message));
    }
    Ok(server.runtime.kill(&container.id, signal).await?)
}

/// Returns the container's pod if the pod has options, and already had them when the container was
/// created. Annotations can be added to a pod later, so a label of the container is checked too.
fn pod_with_options(
    server: &StreamServer,
    pod_uid: &str,
    container: &Container,
) -> Result<Arc<Pod>, Failure> {
    let was_created_with_options = container.labels.contains_key(labels::HEALTH_CHECK);
    match server.cache.pods_with_options().remove(pod_uid) {
        Some((pod, options)) if options.pod().is_some() && was_created_with_options => Ok(pod),
        _ => Err(forbidden(EXEC_REFUSAL.to_owned())),
    }
}

fn forbidden(message: String) -> Failure {
    Failure::new(Reason::Forbidden, message)
}

/// Checks that a command may run as `wanted`, and returns the user to pass to the runtime. `None`
/// means the container's own user. The security context takes precedence, as it does over the
/// option `user`.
fn allowed_user(pod: &Pod, container: &str, wanted: &str) -> Result<Option<String>, Failure> {
    let (user, group) = match wanted.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (wanted, None),
    };
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':')
    };
    if !is_name(user) || !group.is_none_or(is_name) {
        let message = format!("invalid user {wanted:?}: expected USER or USER:GROUP");
        return Err(Failure::new(Reason::BadRequest, message));
    }
    let refuse = |why: &str| forbidden(format!("cannot run a command as {wanted}: {why}"));
    let spec = pod.container(container).ok_or_else(|| {
        refuse("the container is not a regular container or an init container of the pod")
    })?;
    let own = spec.security_context.clone().unwrap_or_default();
    let pod_level = pod.spec().security_context.clone().unwrap_or_default();
    if own.run_as_non_root.or(pod_level.run_as_non_root) == Some(true) && !is_non_root(user) {
        return Err(refuse("the pod has runAsNonRoot, so the user must be a number other than 0"));
    }
    let gid = own.run_as_group.or(pod_level.run_as_group).map(|gid| gid.to_string());
    let is_own_group = group.is_none() || group == gid.as_deref();
    match own.run_as_user.or(pod_level.run_as_user) {
        // A container that runs as root may use any user, because no other user has more rights.
        Some(0) => Ok(Some(wanted.to_owned())),
        Some(uid) if user == uid.to_string() && is_own_group => Ok(None),
        Some(uid) => Err(refuse(&format!(
            "the pod's spec confines the container to user {uid}. To allow other users, set the \
             service's `user` to a name instead of a number, or set the user in the image."
        ))),
        None => match &gid {
            None => Ok(Some(wanted.to_owned())),
            Some(gid) if is_own_group => Ok(Some(format!("{user}:{gid}"))),
            Some(gid) => {
                Err(refuse(&format!("the pod's spec confines the container to group {gid}")))
            }
        },
    }
}

/// Whether the container waits for a client to attach, so that the client gets all of the output.
pub(super) fn awaits_attach(server: &StreamServer, pod_uid: &str, container: &str) -> bool {
    server.cache.pods_with_options().get(pod_uid).is_some_and(|(pod, options)| {
        pod.container(container).is_some()
            && options.container(container).is_ok_and(|it| it.awaits_attach)
    })
}

/// Attaches to a container and lets it start. If the container has already started, the output is
/// read from its log, which merges standard output and standard error.
pub(super) async fn attach_from_start(
    server: &StreamServer,
    container: &Container,
    spec: &AttachSpec,
) -> Result<Session, Failure> {
    let runtime = &server.runtime;
    let gates = &server.start_gates;
    let id = &container.id;
    let log = |follow| async move {
        let options = LogOptions { follow, ..LogOptions::default() };
        let log = runtime.logs(id, &options).await?;
        Ok::<_, Failure>(log.map_ok(Output::Stdout))
    };
    match container.state {
        ContainerState::Created if gates.is_closed(id) => {
            let session = runtime.attach(id, spec).await?;
            gates.open(id);
            Ok(session)
        }
        ContainerState::Created => {
            Err(Failure::new(Reason::InternalError, "container is in CONTAINER_CREATED state"))
        }
        ContainerState::Running { .. } => {
            let mut session = runtime.attach(id, spec).await?;
            let live = session.streams.output;
            session.streams.output = if spec.tty {
                // With a terminal, continue with the live output after the log, because the log
                // holds back unfinished lines such as a prompt.
                log(false).await?.chain(live).boxed()
            } else {
                // The output comes from the log, and the attached stream only carries the input.
                // Its output must still be read, so that it does not pile up.
                let discarded = live.flat_map(|_| stream::empty());
                stream::select(log(true).await?, discarded).boxed()
            };
            Ok(session)
        }
        ContainerState::Exited { .. } => Ok(Session {
            streams: Streams {
                input: Box::new(tokio::io::sink()),
                output: log(false).await?.boxed(),
            },
            resize: Box::new(|_| Box::pin(future::ready(Ok(())))),
            exit_code: Box::pin(future::ready(Ok(0))),
        }),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn user_stays_within_the_security_context() {
        let outcome = |context: &Value, user: &str| {
            let in_container = json!({"containers": [{"name": "c", "securityContext": context}]});
            let in_pod = json!({"containers": [{"name": "c"}], "securityContext": context});
            [in_container, in_pod].map(|spec| {
                let pod: Pod = serde_json::from_value(json!({"spec": spec})).unwrap();
                match allowed_user(&pod, "c", user) {
                    Ok(user) => user.unwrap_or_else(|| "own".to_owned()),
                    Err(_) => "refused".to_owned(),
                }
            })
        };
        for (context, user, expected) in [
            (json!({}), "root", "root"),
            (json!({}), "www:7", "www:7"),
            (json!({}), "", "refused"),
            (json!({}), ":7", "refused"),
            (json!({}), "7:7:7", "refused"),
            (json!({"runAsNonRoot": true}), "7", "7"),
            (json!({"runAsNonRoot": true}), "0", "refused"),
            (json!({"runAsNonRoot": true}), "www", "refused"),
            (json!({"runAsNonRoot": true}), "4294967296", "refused"),
            (json!({"runAsUser": 0}), "www", "www"),
            (json!({"runAsUser": 7}), "7", "own"),
            (json!({"runAsUser": 7}), "7:0", "refused"),
            (json!({"runAsUser": 7}), "root", "refused"),
            (json!({"runAsGroup": 7}), "www", "www:7"),
            (json!({"runAsGroup": 7}), "www:0", "refused"),
        ] {
            assert_eq!(outcome(&context, user), [expected; 2], "{context} {user}");
        }
    }
}
