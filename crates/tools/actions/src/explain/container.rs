//! Why a pod's containers are not ready: their images, their configuration, their exits and their
//! probes.

use k8s_openapi::api::core::v1::{
    self, ContainerStateTerminated, ContainerStatus, Event, Pod, Probe, ResourceRequirements,
};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::messages::{CONNECTION_REFUSED, PULL_FAILED, failed_probe};
use kontiki_apimachinery::time;
use kontiki_client::typed::{
    age, container_statuses, containers, init_container_statuses, init_containers, last_seen_ms,
    last_terminated, name_of, namespace_of, running, terminated, unix_ms, waiting,
};
use serde_json::{Value, json};

use super::Cause;
use super::reader::{Reader, newest};

/// The longest run that counts as part of a crash loop, and by how much the runs of one crash loop
/// may differ.
const MAX_LOOP_RUN_MS: u64 = 120_000;
const RUN_MARGIN_MS: u64 = 10_000;

/// A container with its spec, status and events.
struct Container<'a> {
    /// Such as `Init container migrate`.
    title: String,
    is_init: bool,
    pod: &'a Pod,
    spec: &'a v1::Container,
    status: &'a ContainerStatus,
    events: Vec<Event>,
}

pub async fn causes(reader: &Reader<'_>, pod: &Pod, events: &[Event]) -> Vec<Cause> {
    let mut causes = Vec::new();
    for (is_init, specs, statuses) in [
        (true, init_containers(pod), init_container_statuses(pod)),
        (false, containers(pod), container_statuses(pod)),
    ] {
        let (field, noun) = if is_init {
            ("initContainers", "Init container")
        } else {
            ("containers", "Container")
        };
        for spec in specs {
            let name = &spec.name;
            let is_suspect =
                |it: &ContainerStatus| !it.ready || has_just_restarted(it, reader.now_ms);
            let Some(status) = statuses.iter().find(|it| it.name == *name && is_suspect(it)) else {
                continue;
            };
            let path = format!("spec.{field}{{{name}}}");
            let is_own = |event: &&Event| event.involved_object.field_path.as_ref() == Some(&path);
            let container = Container {
                title: format!("{noun} {name}"),
                is_init,
                pod,
                spec,
                status,
                events: events.iter().filter(is_own).cloned().collect(),
            };
            causes.extend(container.cause(reader).await);
        }
    }
    causes
}

/// Whether a pod may be in a crash loop, in which it looks ready for a moment after each restart.
pub fn is_restarting(pod: &Pod, now_ms: u64) -> bool {
    let mut statuses = init_container_statuses(pod).iter().chain(container_statuses(pod));
    statuses.any(|status| has_just_restarted(status, now_ms))
}

/// Whether a container's current run is so short that it may still end as the last one did.
fn has_just_restarted(status: &ContainerStatus, now_ms: u64) -> bool {
    let (Some(last), Some(current)) = (last_terminated(status), running(status)) else {
        return false;
    };
    let (Some(finished_ms), Some(restarted_ms)) =
        (unix_ms(last.finished_at.as_ref()), unix_ms(current.started_at.as_ref()))
    else {
        return false;
    };
    let started_ms = unix_ms(last.started_at.as_ref()).unwrap_or(finished_ms);
    let last_run_ms = finished_ms.saturating_sub(started_ms);
    now_ms.saturating_sub(restarted_ms) <= last_run_ms.min(MAX_LOOP_RUN_MS) + RUN_MARGIN_MS
}

impl Container<'_> {
    async fn cause(&self, reader: &Reader<'_>) -> Option<Cause> {
        let last_exit = last_terminated(self.status);
        if let Some(exit) = terminated(self.status) {
            // A container that has finished its work is only a problem if the pod keeps restarting
            // it.
            let is_done = exit.exit_code == 0 && !self.is_always_restarted();
            if is_done {
                return None;
            }
            return Some(self.exit(reader, exit, false).await);
        }
        if let Some(run) = running(self.status) {
            // A container in a crash loop runs for a moment each time, and fails its readiness
            // probe on the way.
            if let Some(exit) = last_exit.filter(|_| has_just_restarted(self.status, reader.now_ms))
            {
                return Some(self.exit(reader, exit, true).await);
            }
            let age = age(run.started_at.as_ref(), reader.now_ms);
            return Some(self.not_ready(reader, &age).await);
        }
        let (title, state) = (&self.title, waiting(self.status));
        let message = state.map_or("", |it| it.message.or_empty());
        let reason = state.map_or("", |it| it.reason.or_empty());
        if let Some(exit) = last_exit.filter(|_| reason == "CrashLoopBackOff") {
            return Some(self.exit(reader, exit, true).await);
        }
        match reason {
            "ErrImagePull" | "ImagePullBackOff" | "ErrImageNeverPull" | "InvalidImageName" => {
                Some(self.missing_image(message))
            }
            "" | "ContainerCreating" | "PodInitializing" => self.slow_pull(reader.now_ms),
            "CreateContainerConfigError" => Some(
                Cause::new(format!("{title} cannot be configured: {message}"))
                    .remedy("The container starts by itself once that is fixed."),
            ),
            _ if message.is_empty() => Some(Cause::new(format!("{title} waits: {reason}"))),
            _ => Some(Cause::new(format!("{title} cannot start: {message}"))),
        }
    }

    fn is_always_restarted(&self) -> bool {
        let of_pod = self.pod.spec.as_ref().map_or("", |it| it.restart_policy.or_empty());
        match self.spec.restart_policy.as_deref() {
            Some(policy) => policy == "Always",
            None => !self.is_init && of_pod == "Always",
        }
    }

    fn is_never_restarted(&self) -> bool {
        let of_pod = self.pod.spec.as_ref().and_then(|it| it.restart_policy.as_deref());
        self.spec.restart_policy.as_deref().or(of_pod) == Some("Never")
    }

    fn missing_image(&self, waiting_message: &str) -> Cause {
        // While the pull backs off, the status no longer says why it failed.
        let failure = newest(&self.events, is_pull_failure);
        let (title, image) = (&self.title, self.spec.image.or_empty());
        Cause::new(format!("{title} cannot get its image {image}."))
            .detail(failure.map_or(waiting_message, |it| it.message.or_empty()))
            .remedy("Check the image's name and tag. A private registry needs `imagePullSecrets`, and an image of your own needs `kontiki image load`.")
    }

    fn slow_pull(&self, now_ms: u64) -> Option<Cause> {
        let is_pull = |it: &Event| matches!(it.reason.or_empty(), "Pulling" | "Pulled");
        let pull = newest(&self.events, is_pull).filter(|it| it.reason.or_empty() == "Pulling")?;
        // The next attempt at a pull that has failed is not a slow pull.
        if self.events.iter().any(is_pull_failure) {
            return Some(self.missing_image(""));
        }
        let duration = time::human_since(last_seen_ms(pull)?, now_ms);
        let (title, image) = (&self.title, self.spec.image.or_empty());
        let summary = format!("{title} has been waiting {duration} for the pull of {image}.");
        Some(Cause::new(summary).remedy("Wait, or check the node's connection to the registry."))
    }

    /// Why a run of the container has ended, with the end of that run's log.
    async fn exit(
        &self,
        reader: &Reader<'_>,
        exit: &ContainerStateTerminated,
        is_previous: bool,
    ) -> Cause {
        let (title, message) = (&self.title, exit.message.or_empty());
        if matches!(exit.reason.or_empty(), "ContainerCannotRun" | "StartError") {
            return Cause::new(format!("{title} cannot run its command."))
                .detail(message)
                .remedy("Check `command` and `args`, and that the image has that program.");
        }
        let mut cause = if exit.reason.or_empty() == "OOMKilled" {
            self.out_of_memory()
        } else if let Some((kind, probe)) = self.killing_probe(exit) {
            let outcome = if self.is_never_restarted() { "was stopped" } else { "is restarted" };
            let summary = format!("{title} {outcome} because its {kind} probe fails.");
            self.probe_failure(kind, probe, summary)
        } else if exit.exit_code == 0 {
            Cause::new(format!("{title} ends without an error, and is restarted."))
                .remedy("Keep its program in the foreground, or use a Job for work that ends.")
        } else {
            let code = exit.exit_code;
            let meaning = exit_code_meaning(code);
            let (namespace, pod) = (namespace_of(self.pod), name_of(self.pod));
            let (name, previous) = (&self.spec.name, if is_previous { " --previous" } else { "" });
            Cause::new(format!("{title} exited with code {code}{meaning}."))
                .detail(message)
                .remedy(format!("See `kubectl logs -n {namespace} {pod} -c {name}{previous}`."))
        };
        match self.status.restart_count {
            ..=0 => {}
            1 => cause = cause.detail("It has been restarted once."),
            n => cause = cause.detail(format!("It has been restarted {n} times.")),
        }
        cause.log = reader.log(self.pod, &self.spec.name, is_previous).await;
        cause
    }

    fn out_of_memory(&self) -> Cause {
        let title = &self.title;
        let of_pod = self.pod.spec.as_ref().and_then(|it| it.resources.as_ref());
        let summary = match (memory_limit(self.spec.resources.as_ref()), memory_limit(of_pod)) {
            (Some(limit), _) => format!("{title} exceeded its memory limit of {limit}"),
            (None, Some(limit)) => format!("{title} exceeded the pod's memory limit of {limit}"),
            (None, None) => {
                return Cause::new(format!("{title} was killed: its node ran out of memory."))
                    .remedy("Set `resources.requests.memory` to what it needs.");
            }
        };
        Cause::new(format!("{summary}, and was killed (OOMKilled)."))
            .remedy("Raise `resources.limits.memory`, or make the program use less.")
    }

    /// The kind and the definition of the probe whose failure ended a run.
    fn killing_probe(
        &self,
        exit: &ContainerStateTerminated,
    ) -> Option<(&'static str, Option<&Probe>)> {
        let killing = newest(&self.events, |it| it.reason.or_empty() == "Killing")?;
        if last_seen_ms(killing) < unix_ms(exit.started_at.as_ref()) {
            return None;
        }
        let message = killing.message.or_empty();
        let probes = [
            ("liveness", self.spec.liveness_probe.as_ref()),
            ("startup", self.spec.startup_probe.as_ref()),
        ];
        // The event does not name the probe if the whole pod ends with this container.
        let ends_pod = self.is_never_restarted()
            && message.starts_with("Stopping container")
            && self.pod.metadata.deletion_timestamp.is_none()
            && self.pod.status.as_ref().is_some_and(|it| it.reason.is_none());
        probes.into_iter().find(|(kind, _)| {
            message.contains(&failed_probe(kind)) || (ends_pod && self.probe_event(kind).is_some())
        })
    }

    /// `age` is how long the container has run.
    async fn not_ready(&self, reader: &Reader<'_>, age: &str) -> Cause {
        let title = &self.title;
        let (kind, probe) = match &self.spec.startup_probe {
            Some(probe) if self.status.started == Some(false) => ("startup", Some(probe)),
            _ => ("readiness", self.spec.readiness_probe.as_ref()),
        };
        let mut cause = if self.is_init && !self.is_always_restarted() {
            Cause::new(format!("{title} has not finished after {age}."))
        } else if self.probe_event(kind).is_some() {
            self.probe_failure(kind, probe, format!("{title} fails its {kind} probe."))
        } else {
            Cause::new(format!("{title} has run for {age}, and is not ready yet."))
        };
        cause.log = reader.log(self.pod, &self.spec.name, false).await;
        cause
    }

    fn probe_event(&self, kind: &str) -> Option<&Event> {
        newest(&self.events, |it| {
            it.reason.or_empty() == "Unhealthy"
                && it.message.or_empty().to_lowercase().starts_with(kind)
        })
    }

    fn probe_failure(&self, kind: &str, probe: Option<&Probe>, summary: String) -> Cause {
        let message = self.probe_event(kind).map_or("", |it| it.message.or_empty());
        let remedy = match probe.and_then(probed_port) {
            Some(port) if message.contains(CONNECTION_REFUSED) => format!(
                "Nothing listens on port {port} of the pod's address. Correct the port in `{kind}Probe`, or make the program listen on 0.0.0.0."
            ),
            _ => format!("Fix what the probe checks, or correct `{kind}Probe`."),
        };
        Cause::new(summary).detail(message.trim_end()).remedy(remedy)
    }
}

fn memory_limit(resources: Option<&ResourceRequirements>) -> Option<&str> {
    Some(resources?.limits.as_ref()?.get("memory")?.0.as_str())
}

/// The port of a probe as JSON, so that a port name is printed in quotes.
fn probed_port(probe: &Probe) -> Option<Value> {
    let http = probe.http_get.as_ref().map(|it| json!(it.port));
    let tcp = probe.tcp_socket.as_ref().map(|it| json!(it.port));
    http.or(tcp).or(probe.grpc.as_ref().map(|it| json!(it.port)))
}

fn is_pull_failure(event: &Event) -> bool {
    event.message.or_empty().starts_with(PULL_FAILED)
}

/// What an exit code means by the shell's conventions.
fn exit_code_meaning(code: i32) -> &'static str {
    match code {
        126 => " (a command is not executable)",
        127 => " (a command was not found)",
        134 => " (SIGABRT)",
        137 => " (SIGKILL)",
        139 => " (SIGSEGV)",
        143 => " (SIGTERM)",
        _ => "",
    }
}
