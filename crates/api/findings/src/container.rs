//! Finds out why the containers of a pod are not ready, by examining their images, configuration,
//! exits and probes.

use std::time::Duration;

use k8s_openapi::api::core::v1::{
    self, ContainerStateRunning, ContainerStateTerminated, ContainerStatus, Event, Pod, Probe,
    ResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::accessors::{
    age, container_statuses, containers, init_container_statuses, init_containers, last_seen_ms,
    last_terminated, name_of, namespace_of, newest, pod_condition, running, terminated, unix_ms,
    waiting,
};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::messages::{CONNECTION_REFUSED, PULL_FAILED, failed_probe};
use kontiki_apimachinery::time;
use kontiki_pod_options::{EXITED, STOPPED};

use crate::pod::{AMBIGUOUS_HOLD, STARTING};
use crate::{Cause, LogSource, Reason, reasons};

reasons! {
    list: REASONS;

    pub CRASH_LOOP {
        name: "CrashLoop",
        checks: [WORKLOADS, JOBS, PODS],
        severity: Warning,
        severity_note: "error if no pod of a workload serves",
        hold: Duration::from_mins(1),
        page: "guides/explain",
        meaning: "A container keeps exiting. It has exited twice and its last run took at most \
                  2 min, or it has exited more often and its last run took at most 10 min.",
    }

    pub OUT_OF_MEMORY {
        name: "OutOfMemory",
        checks: [WORKLOADS, JOBS, PODS],
        severity: Warning,
        severity_note: "error if no pod of a workload serves",
        hold: Duration::from_mins(1),
        page: "guides/explain",
        meaning: "A container is in a crash loop, and its last run was killed for lack of \
                  memory.",
    }

    /// `hold` is the delay before a notification is sent. After a single restart, this finding ends
    /// before the delay is over, so nobody is notified.
    pub CONTAINER_FAILED {
        name: "ContainerFailed",
        checks: [WORKLOADS, JOBS, PODS],
        severity: Warning,
        severity_note: "error if no pod of a workload serves",
        hold: Duration::from_mins(5),
        hold_note: "at once after two restarts, if the pod has not been ready for 15 minutes",
        page: "guides/explain",
        meaning: "A container has ended, but is not in a crash loop. The finding ends sooner if \
                  the container is restarted.",
    }

    pub IMAGE_UNAVAILABLE {
        name: "ImageUnavailable",
        checks: [WORKLOADS, JOBS, PODS],
        severity: Warning,
        severity_note: "error if no pod of a workload serves",
        hold: Duration::from_mins(1),
        page: "guides/troubleshooting#pods-and-volumes",
        meaning: "An image cannot be pulled.",
    }

    pub CONFIGURATION_MISSING {
        name: "ConfigurationMissing",
        checks: [WORKLOADS, JOBS, PODS],
        severity: Warning,
        severity_note: "error if no pod of a workload serves",
        hold: Duration::from_mins(1),
        page: "guides/troubleshooting#pods-and-volumes",
        meaning: "A ConfigMap, a Secret or one of their keys does not exist.",
    }

    pub CANNOT_START {
        name: "CannotStart",
        checks: [WORKLOADS, JOBS, PODS],
        severity: Warning,
        severity_note: "error if no pod of a workload serves",
        hold: Duration::from_mins(1),
        page: "guides/troubleshooting#pods-and-volumes",
        meaning: "The sandbox or a container cannot be created, or the container's command cannot \
                  be run.",
    }

    pub NOT_READY {
        name: "NotReady",
        checks: [WORKLOADS, JOBS, PODS],
        severity: Warning,
        severity_note: "error if no pod of a workload serves",
        hold: AMBIGUOUS_HOLD,
        hold_note: "counted from the end of the time that the probes allow; 15 min for a new pod \
                    if another pod with its template is ready",
        page: "guides/explain",
        meaning: "A container runs, but fails its readiness probe.",
    }
}

/// Two failures are a crash loop if the last run was no longer than this.
const SHORT_RUN_MS: u64 = 120_000;
/// Three or more failures are a crash loop if the last run was no longer than this. A node also
/// resets its restart back-off after a run of this length.
const MAX_LOOP_RUN_MS: u64 = 600_000;
/// The minimum tolerance when we predict the length of a container's run from its previous run.
const RUN_MARGIN_MS: u64 = 10_000;
/// The upper limit for the startup time that is computed from a container's probe settings.
const MAX_ALLOWANCE_S: u64 = 24 * 3600;

/// A container with its spec, status and events.
struct Container<'a> {
    /// How messages refer to the container, such as `Init container migrate`.
    title: String,
    is_init: bool,
    pod: &'a Pod,
    spec: &'a v1::Container,
    status: &'a ContainerStatus,
    events: Vec<Event>,
    now_ms: u64,
}

pub(crate) fn causes(pod: &Pod, events: &[Event], now_ms: u64) -> Vec<Cause> {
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
                |it: &ContainerStatus| !it.ready || has_just_restarted(pod, it, now_ms);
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
                now_ms,
            };
            causes.extend(container.cause());
        }
    }
    causes
}

/// Returns the time until which a restarted container may still turn out to be in a crash loop.
/// Such a container looks ready for a moment after each restart. Returns `None` if no container is
/// running again after an exit.
pub fn restarting_until_ms(pod: &Pod) -> Option<u64> {
    statuses(pod).filter_map(|status| next_exit_by_ms(pod, status)).max()
}

/// Whether the previous run of a container was part of a crash loop.
pub fn has_looped(pod: &Pod) -> bool {
    statuses(pod).any(|status| last_own_exit(pod, status).is_some_and(|exit| is_loop(status, exit)))
}

/// Whether any container has restarted, has exited with an error, or waits for another reason than
/// being created.
pub fn has_failure(pod: &Pod) -> bool {
    statuses(pod).any(|status| {
        status.restart_count > 0
            || terminated(status).is_some_and(|it| it.exit_code != 0)
            || waiting(status).is_some_and(|it| !is_being_created(it.reason.or_empty()))
    })
}

fn statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    init_container_statuses(pod).iter().chain(container_statuses(pod))
}

fn is_being_created(waiting_reason: &str) -> bool {
    matches!(waiting_reason, "" | "ContainerCreating" | "PodInitializing")
}

/// Whether a container has restarted so recently that the current run may still fail like the
/// previous run.
fn has_just_restarted(pod: &Pod, status: &ContainerStatus, now_ms: u64) -> bool {
    next_exit_by_ms(pod, status).is_some_and(|until_ms| now_ms <= until_ms)
}

/// Returns the time by which the current run would end if it failed like the previous run.
fn next_exit_by_ms(pod: &Pod, status: &ContainerStatus) -> Option<u64> {
    let last = last_own_exit(pod, status).filter(|it| it.finished_at.is_some())?;
    let restarted_ms = unix_ms(running(status)?.started_at.as_ref())?;
    let run_ms = run_ms(last);
    Some(if is_loop(status, last) {
        restarted_ms + run_ms + RUN_MARGIN_MS.max(run_ms / 2)
    } else {
        restarted_ms + run_ms.min(SHORT_RUN_MS) + RUN_MARGIN_MS
    })
}

/// Returns the exit of a container's previous run, unless that run ended together with its sandbox.
///
/// A sandbox ends with all its containers when the machine reboots, or on `kontiki stop`. If the
/// container is running again in a new sandbox, the old exit says nothing about its health.
fn last_own_exit<'a>(
    pod: &Pod,
    status: &'a ContainerStatus,
) -> Option<&'a ContainerStateTerminated> {
    let exit = last_terminated(status)?;
    let sandbox = pod_condition(pod, "PodReadyToStartContainers").filter(|it| it.status == "True");
    let sandbox_ms = unix_ms(sandbox.and_then(|it| it.last_transition_time.as_ref()));
    // Timestamps have a resolution of one second. A run that began in the same second as the
    // sandbox may therefore belong to that sandbox.
    let has_ended_with_node = unix_ms(exit.started_at.as_ref()) < sandbox_ms
        && unix_ms(exit.finished_at.as_ref()) <= sandbox_ms
        && running(status).is_some()
        // An OOM kill still counts, because the pod's memory limit can kill the sandbox too.
        && exit.reason.or_empty() != "OOMKilled";
    (!has_ended_with_node).then_some(exit)
}

/// Whether a container's latest exit is part of a crash loop.
fn is_loop(status: &ContainerStatus, exit: &ContainerStateTerminated) -> bool {
    match status.restart_count.saturating_add(running(status).is_none().into()) {
        ..=1 => false,
        2 => run_ms(exit) <= SHORT_RUN_MS,
        _ => run_ms(exit) <= MAX_LOOP_RUN_MS,
    }
}

/// Returns the length of a run, or 0 if the container never started. In that case, runtimes report
/// no start time or the Unix epoch.
fn run_ms(exit: &ContainerStateTerminated) -> u64 {
    let started_ms = unix_ms(exit.started_at.as_ref()).filter(|it| *it > 0);
    let times = started_ms.zip(unix_ms(exit.finished_at.as_ref()));
    times.map_or(0, |(started_ms, finished_ms)| finished_ms.saturating_sub(started_ms))
}

impl Container<'_> {
    fn cause(&self) -> Option<Cause> {
        let last_exit = last_terminated(self.status);
        if let Some(exit) = terminated(self.status) {
            // A container that has finished its work is only a problem if the pod keeps restarting
            // it.
            let is_done = exit.exit_code == 0 && !self.is_always_restarted();
            if is_done {
                return None;
            }
            return Some(self.exit(exit, false));
        }
        if let Some(run) = running(self.status) {
            // A container in a crash loop runs for a moment after each restart, and fails its
            // readiness probe meanwhile. Report the exit instead of the probe.
            if let Some(exit) = last_exit
                && has_just_restarted(self.pod, self.status, self.now_ms)
            {
                return Some(self.exit(exit, true));
            }
            return Some(self.not_ready(run));
        }
        let title = &self.title;
        let state = waiting(self.status);
        let message = state.map_or("", |it| it.message.or_empty());
        let reason = state.map_or("", |it| it.reason.or_empty());
        // After the back-off, the container is created again, which may include a pull. The crash
        // loop is still the cause during that time.
        if let Some(exit) = last_exit
            && (reason == "CrashLoopBackOff"
                || is_being_created(reason) && is_loop(self.status, exit))
        {
            return Some(self.exit(exit, true));
        }
        match reason {
            "ErrImagePull" | "ImagePullBackOff" | "ErrImageNeverPull" | "InvalidImageName" => {
                Some(self.missing_image(message))
            }
            _ if is_being_created(reason) => self.slow_pull(),
            "CreateContainerConfigError" => {
                let summary = format!("{title} cannot be configured: {message}");
                Some(match missing_configuration(message) {
                    Some(reason) => Cause::of(reason, summary).remedy(
                        "Create the ConfigMap, Secret or key in the pod's namespace, or correct \
                         the reference to it. The container then starts by itself.",
                    ),
                    None => {
                        Cause::of(CANNOT_START, summary).remedy("Correct the container's spec.")
                    }
                })
            }
            // In a Compose project, a user may stop a container, or its restart policy may leave it
            // stopped.
            EXITED | STOPPED => {
                let failure = last_exit.filter(|it| reason == EXITED && it.exit_code != 0);
                let waits = || Cause::new(format!("{title} waits: {reason}"));
                Some(failure.map_or_else(waits, |exit| self.exit(exit, true)))
            }
            // The message of a failed hook may quote its output.
            _ if message.is_empty() || reason.contains("Hook") => {
                Some(Cause::of(CANNOT_START, format!("{title} waits: {reason}")).output(message))
            }
            _ => Some(Cause::of(CANNOT_START, format!("{title} cannot start: {message}"))),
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
        // During the back-off, the status no longer says why the pull failed. The Events do.
        let failure = newest(&self.events, is_pull_failure);
        let title = &self.title;
        let image = self.spec.image.or_empty();
        Cause::of(IMAGE_UNAVAILABLE, format!("{title} cannot get its image {image}."))
            .detail(failure.map_or(waiting_message, |it| it.message.or_empty()))
            .remedy(
                "Check the image's name and tag. A private registry needs `imagePullSecrets`, and \
                 an image of your own needs `kontiki image load`.",
            )
    }

    fn slow_pull(&self) -> Option<Cause> {
        let is_pull = |it: &Event| matches!(it.reason.or_empty(), "Pulling" | "Pulled");
        let pull = newest(&self.events, is_pull).filter(|it| it.reason.or_empty() == "Pulling")?;
        // If an earlier pull has failed, this pull is only a retry. Report the failure.
        if self.events.iter().any(is_pull_failure) {
            return Some(self.missing_image(""));
        }
        let since_ms = last_seen_ms(pull)?;
        let duration = time::human_since(since_ms, self.now_ms);
        let title = &self.title;
        let image = self.spec.image.or_empty();
        let summary = format!("{title} has been waiting {duration} for the pull of {image}.");
        let mut cause = Cause::of(STARTING, summary);
        cause.since_ms = since_ms;
        Some(cause.remedy("Wait, or check the node's connection to the registry."))
    }

    /// Why a run of the container has ended.
    fn exit(&self, exit: &ContainerStateTerminated, is_previous: bool) -> Cause {
        let title = &self.title;
        let message = exit.message.or_empty();
        if matches!(exit.reason.or_empty(), "ContainerCannotRun" | "StartError") {
            return Cause::of(CANNOT_START, format!("{title} cannot run its command."))
                .detail(message)
                .remedy("Check `command` and `args`, and that the image has that program.");
        }
        let is_out_of_memory = exit.reason.or_empty() == "OOMKilled";
        let mut cause = if is_out_of_memory {
            self.out_of_memory()
        } else if let Some((kind, probe)) = self.killing_probe(exit) {
            let outcome = if self.is_never_restarted() { "was stopped" } else { "is restarted" };
            let summary = format!("{title} {outcome} because its {kind} probe fails.");
            self.probe_failure(kind, probe, summary)
        } else if exit.exit_code == 0 {
            Cause::new(format!("{title} ends without an error, and is restarted.")).remedy(
                "Keep the container's program in the foreground, or use a Job for work that ends.",
            )
        } else {
            let code = exit.exit_code;
            let meaning = exit_code_meaning(code);
            let namespace = namespace_of(self.pod);
            let pod = name_of(self.pod);
            let name = &self.spec.name;
            let previous = if is_previous { " --previous" } else { "" };
            Cause::new(format!("{title} exited with code {code}{meaning}."))
                .output(message)
                .remedy(format!("See `kubectl logs -n {namespace} {pod} -c {name}{previous}`."))
        };
        match self.status.restart_count {
            ..=0 => {}
            1 => cause = cause.detail("The container has been restarted once."),
            n => cause = cause.detail(format!("The container has been restarted {n} times.")),
        }
        cause.reason = Some(match (is_loop(self.status, exit), is_out_of_memory) {
            (false, _) => CONTAINER_FAILED,
            (true, false) => CRASH_LOOP,
            (true, true) => OUT_OF_MEMORY,
        });
        cause.log_source = Some(LogSource { container: self.spec.name.clone(), is_previous });
        // The status only has the time of the last exit, so the start of a crash loop is unknown.
        let restarted = running(self.status).and_then(|it| it.started_at.as_ref());
        cause.since(restarted.or(exit.finished_at.as_ref()))
    }

    fn out_of_memory(&self) -> Cause {
        let title = &self.title;
        let of_pod = self.pod.spec.as_ref().and_then(|it| it.resources.as_ref());
        let summary = match (memory_limit(self.spec.resources.as_ref()), memory_limit(of_pod)) {
            (Some(limit), _) => format!("{title} exceeded its memory limit of {limit}"),
            (None, Some(limit)) => format!("{title} exceeded the pod's memory limit of {limit}"),
            (None, None) => {
                return Cause::new(format!("{title} was killed: its node ran out of memory."))
                    .remedy(
                        "Set `resources.requests.memory` to the amount that the container needs.",
                    );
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

    fn not_ready(&self, run: &ContainerStateRunning) -> Cause {
        let title = &self.title;
        let started = run.started_at.as_ref();
        let age = age(started, self.now_ms);
        let (kind, probe) = match &self.spec.startup_probe {
            Some(probe) if self.status.started == Some(false) => ("startup", Some(probe)),
            _ => ("readiness", self.spec.readiness_probe.as_ref()),
        };
        let is_unfinished = self.is_init && !self.is_always_restarted();
        let mut cause = if is_unfinished {
            Cause::new(format!("{title} has not finished after {age}."))
        } else if self.probe_event(kind).is_some() {
            self.probe_failure(kind, probe, format!("{title} fails its {kind} probe."))
        } else {
            Cause::new(format!("{title} has run for {age}, and is not ready yet."))
        };
        let started_ms = unix_ms(started).unwrap_or(0);
        let ready = pod_condition(self.pod, "Ready");
        let unready_ms = unix_ms(ready.and_then(|it| it.last_transition_time.as_ref()));
        cause.since_ms = started_ms.max(unready_ms.unwrap_or(0));
        // The delays in the probe settings only excuse a container that is still starting. They do
        // not apply if the container has already been ready.
        if cause.since_ms <= started_ms + RUN_MARGIN_MS {
            cause.allowance_ms = self.start_allowance_ms();
        }
        // Choose the reason by the elapsed time and not by the probe's Events, because Events
        // expire.
        let is_overdue = self.now_ms >= cause.since_ms + cause.allowance_ms;
        cause.reason = Some(if is_overdue && !is_unfinished { NOT_READY } else { STARTING });
        cause.log_source =
            Some(LogSource { container: self.spec.name.clone(), is_previous: false });
        cause
    }

    /// How long the container may take to become ready, according to its probe settings.
    fn start_allowance_ms(&self) -> u64 {
        let number = |field: Option<i32>, default| field.map_or(default, |it| it.max(0) as u64);
        let delay_s = |probe: &Probe| number(probe.initial_delay_seconds, 0);
        let startup_s = self.spec.startup_probe.as_ref().map_or(0, |probe| {
            delay_s(probe) + number(probe.period_seconds, 10) * number(probe.failure_threshold, 3)
        });
        let readiness_s = self.spec.readiness_probe.as_ref().map_or(0, delay_s);
        startup_s.max(readiness_s).min(MAX_ALLOWANCE_S) * 1000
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
                "Nothing listens on port {port} of the pod's address. Correct the port in \
                 `{kind}Probe`, or make the program listen on 0.0.0.0."
            ),
            _ => format!("Fix what the probe checks, or correct `{kind}Probe`."),
        };
        let cause = Cause::new(summary).remedy(remedy);
        // The Event of an exec probe quotes the command's output, which must stay out of findings.
        if probe.and_then(probed_port).is_some() {
            cause.detail(message)
        } else {
            cause.output(message)
        }
    }
}

fn memory_limit(resources: Option<&ResourceRequirements>) -> Option<&str> {
    Some(resources?.limits.as_ref()?.get("memory")?.0.as_str())
}

/// The port of a probe: a number, or a name in quotes.
fn probed_port(probe: &Probe) -> Option<String> {
    let http = probe.http_get.as_ref().map(|it| &it.port);
    match http.or(probe.tcp_socket.as_ref().map(|it| &it.port)) {
        Some(IntOrString::Int(number)) => Some(number.to_string()),
        Some(IntOrString::String(name)) => Some(format!("{name:?}")),
        None => probe.grpc.as_ref().map(|it| it.port.to_string()),
    }
}

/// Returns [`CONFIGURATION_MISSING`] if a node's message is about a missing ConfigMap or Secret, or
/// about a missing key. Kubelets report this only as text.
pub(crate) fn missing_configuration(message: &str) -> Option<&'static Reason> {
    let message = message.to_lowercase();
    let has_any = |parts: &[&str]| parts.iter().any(|part| message.contains(part));
    let is_missing = has_any(&["not found", "couldn't find key", "non-existent"]);
    let is_configuration = has_any(&["configmap", "secret", "config key"]);
    (is_missing && is_configuration).then_some(CONFIGURATION_MISSING)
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
