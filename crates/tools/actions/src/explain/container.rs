//! Why a pod's containers are not ready: their images, their configuration, their exits and their probes.

use kontiki_apimachinery::time;
use kontiki_client::json::{items, text};
use serde_json::Value;

use super::Cause;
use super::reader::{Reader, last_seen_ms, name_of, namespace_of, newest};

/// The lists of a pod's containers and of their statuses, and what a message calls such a container.
const LISTS: [(&str, &str, &str); 2] = [
    ("initContainers", "initContainerStatuses", "Init container"),
    ("containers", "containerStatuses", "Container"),
];

/// The longest run that counts as part of a crash loop, and by how much the runs of one may differ.
const MAX_LOOP_RUN_MS: u64 = 120_000;
const RUN_MARGIN_MS: u64 = 10_000;

/// A container with all that is known about it.
struct Container<'a> {
    /// Such as `Init container migrate`.
    title: String,
    pod: &'a Value,
    spec: &'a Value,
    status: &'a Value,
    events: Vec<Value>,
}

pub async fn causes(reader: &Reader<'_>, pod: &Value, events: &[Value]) -> Vec<Cause> {
    let mut causes = Vec::new();
    for (specs, statuses, noun) in LISTS {
        for spec in items(&pod["spec"][specs]) {
            let name = text(&spec["name"]);
            let mut statuses = items(&pod["status"][statuses]).iter();
            let is_suspect =
                |it: &Value| it["ready"] != true || has_just_restarted(it, reader.now_ms);
            let Some(status) = statuses.find(|it| it["name"] == name && is_suspect(it)) else {
                continue;
            };
            let path = format!("spec.{specs}{{{name}}}");
            let is_own = |event: &&Value| event["involvedObject"]["fieldPath"] == path;
            let container = Container {
                title: format!("{noun} {name}"),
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
pub fn is_restarting(pod: &Value, now_ms: u64) -> bool {
    let mut statuses = LISTS.iter().flat_map(|(_, list, _)| items(&pod["status"][list]));
    statuses.any(|status| has_just_restarted(status, now_ms))
}

/// Whether a container's current run is so short that it may still end as the last one did.
fn has_just_restarted(status: &Value, now_ms: u64) -> bool {
    let ms = |time: &Value| time::parse(text(time));
    let last = &status["lastState"]["terminated"];
    let (Some(finished_ms), Some(restarted_ms)) =
        (ms(&last["finishedAt"]), ms(&status["state"]["running"]["startedAt"]))
    else {
        return false;
    };
    let last_run_ms = finished_ms.saturating_sub(ms(&last["startedAt"]).unwrap_or(finished_ms));
    now_ms.saturating_sub(restarted_ms) <= last_run_ms.min(MAX_LOOP_RUN_MS) + RUN_MARGIN_MS
}

impl Container<'_> {
    async fn cause(&self, reader: &Reader<'_>) -> Option<Cause> {
        let state = &self.status["state"];
        let last_exit = &self.status["lastState"]["terminated"];
        if state["terminated"].is_object() {
            // A container that has finished its work is only a problem if the pod keeps restarting it.
            let is_done = state["terminated"]["exitCode"] == 0 && !self.is_always_restarted();
            if is_done {
                return None;
            }
            return Some(self.exit(reader, &state["terminated"], false).await);
        }
        if state["running"].is_object() {
            // A container in a crash loop runs for a moment each time, and fails its readiness probe on the way.
            if has_just_restarted(self.status, reader.now_ms) {
                return Some(self.exit(reader, last_exit, true).await);
            }
            return Some(self.not_ready(reader).await);
        }
        let (title, message) = (&self.title, text(&state["waiting"]["message"]));
        match text(&state["waiting"]["reason"]) {
            "CrashLoopBackOff" if last_exit.is_object() => {
                Some(self.exit(reader, last_exit, true).await)
            }
            "ErrImagePull" | "ImagePullBackOff" | "ErrImageNeverPull" | "InvalidImageName" => {
                Some(self.missing_image(message))
            }
            "" | "ContainerCreating" | "PodInitializing" => self.slow_pull(reader.now_ms),
            "CreateContainerConfigError" => Some(
                Cause::new(format!("{title} cannot be configured: {message}"))
                    .remedy("The container starts by itself once that is fixed."),
            ),
            reason if message.is_empty() => Some(Cause::new(format!("{title} waits: {reason}"))),
            _ => Some(Cause::new(format!("{title} cannot start: {message}"))),
        }
    }

    fn is_init(&self) -> bool {
        items(&self.pod["spec"]["initContainers"]).contains(self.spec)
    }

    fn is_always_restarted(&self) -> bool {
        match self.spec["restartPolicy"].as_str() {
            Some(policy) => policy == "Always",
            None => !self.is_init() && self.pod["spec"]["restartPolicy"] == "Always",
        }
    }

    fn missing_image(&self, waiting_message: &str) -> Cause {
        // While the pull backs off, the status no longer says why it failed.
        let failure = newest(&self.events, is_pull_failure);
        let (title, image) = (&self.title, text(&self.spec["image"]));
        Cause::new(format!("{title} cannot get its image {image}."))
            .detail(failure.map_or(waiting_message, |it| text(&it["message"])))
            .remedy("Check the image's name and tag. A private registry needs `imagePullSecrets`, and an image of your own needs `kontiki image load`.")
    }

    fn slow_pull(&self, now_ms: u64) -> Option<Cause> {
        let is_pull = |it: &Value| matches!(text(&it["reason"]), "Pulling" | "Pulled");
        let pull = newest(&self.events, is_pull).filter(|it| it["reason"] == "Pulling")?;
        // The next attempt at a pull that has failed is not a slow pull.
        if self.events.iter().any(is_pull_failure) {
            return Some(self.missing_image(""));
        }
        let duration = time::human_since(last_seen_ms(pull)?, now_ms);
        let (title, image) = (&self.title, text(&self.spec["image"]));
        let summary = format!("{title} has been waiting {duration} for the pull of {image}.");
        Some(Cause::new(summary).remedy("Wait, or check the node's connection to the registry."))
    }

    /// Why a run of the container has ended, with the end of that run's log.
    async fn exit(&self, reader: &Reader<'_>, exit: &Value, is_previous: bool) -> Cause {
        let (title, message) = (&self.title, text(&exit["message"]));
        if matches!(text(&exit["reason"]), "ContainerCannotRun" | "StartError") {
            return Cause::new(format!("{title} cannot run its command."))
                .detail(message)
                .remedy("Check `command` and `args`, and that the image has that program.");
        }
        let mut cause = if exit["reason"] == "OOMKilled" {
            self.out_of_memory()
        } else if let Some(probe) = self.killing_probe(exit) {
            let summary = format!("{title} is restarted because its {probe} probe fails.");
            self.probe_failure(probe, summary)
        } else if exit["exitCode"] == 0 {
            Cause::new(format!("{title} ends without an error, and is restarted."))
                .remedy("Keep its program in the foreground, or use a Job for work that ends.")
        } else {
            let code = &exit["exitCode"];
            let meaning = exit_code_meaning(code.as_i64().unwrap_or_default());
            let (namespace, pod) = (namespace_of(self.pod), name_of(self.pod));
            let (name, previous) = (self.name(), if is_previous { " --previous" } else { "" });
            Cause::new(format!("{title} exited with code {code}{meaning}."))
                .detail(message)
                .remedy(format!("See `kubectl logs -n {namespace} {pod} -c {name}{previous}`."))
        };
        match self.status["restartCount"].as_u64() {
            None | Some(0) => {}
            Some(1) => cause = cause.detail("It has been restarted once."),
            Some(n) => cause = cause.detail(format!("It has been restarted {n} times.")),
        }
        cause.log = reader.log(self.pod, self.name(), is_previous).await;
        cause
    }

    fn name(&self) -> &str {
        text(&self.spec["name"])
    }

    fn out_of_memory(&self) -> Cause {
        let title = &self.title;
        let limit =
            |owner: &Value| owner["resources"]["limits"]["memory"].as_str().map(str::to_owned);
        let summary = match (limit(self.spec), limit(&self.pod["spec"])) {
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

    /// The kind of probe whose failure ended a run.
    fn killing_probe(&self, exit: &Value) -> Option<&'static str> {
        let killing = newest(&self.events, |it| it["reason"] == "Killing")?;
        if last_seen_ms(killing) < time::parse(text(&exit["startedAt"])) {
            return None;
        }
        let message = text(&killing["message"]);
        let mut kinds = ["liveness", "startup"].into_iter();
        kinds.find(|kind| message.contains(&format!("failed {kind} probe")))
    }

    async fn not_ready(&self, reader: &Reader<'_>) -> Cause {
        let title = &self.title;
        let is_starting = self.status["started"] == false && self.spec["startupProbe"].is_object();
        let kind = if is_starting { "startup" } else { "readiness" };
        let age = time::age(self.status["state"]["running"].get("startedAt"), reader.now_ms);
        let mut cause = if self.is_init() && !self.is_always_restarted() {
            Cause::new(format!("{title} has not finished after {age}."))
        } else if self.probe_event(kind).is_some() {
            self.probe_failure(kind, format!("{title} fails its {kind} probe."))
        } else {
            Cause::new(format!("{title} has run for {age}, and is not ready yet."))
        };
        cause.log = reader.log(self.pod, self.name(), false).await;
        cause
    }

    fn probe_event(&self, kind: &str) -> Option<&Value> {
        newest(&self.events, |it| {
            it["reason"] == "Unhealthy" && text(&it["message"]).to_lowercase().starts_with(kind)
        })
    }

    fn probe_failure(&self, kind: &str, summary: String) -> Cause {
        let message = self.probe_event(kind).map_or("", |it| text(&it["message"]));
        let probe = &self.spec[format!("{kind}Probe")];
        let port = ["httpGet", "tcpSocket", "grpc"].map(|action| &probe[action]["port"]);
        let port = port.into_iter().find(|port| !port.is_null());
        let remedy = match port {
            Some(port) if message.contains("refused") => format!(
                "Nothing listens on port {port} of the pod's address. Correct the port in `{kind}Probe`, or make the program listen on 0.0.0.0."
            ),
            _ => format!("Fix what the probe checks, or correct `{kind}Probe`."),
        };
        Cause::new(summary).detail(message).remedy(remedy)
    }
}

fn is_pull_failure(event: &Value) -> bool {
    text(&event["message"]).starts_with("Failed to pull image")
}

/// What an exit code means by the shell's conventions.
fn exit_code_meaning(code: i64) -> &'static str {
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
