//! Computes the next steps for a pod, as a pure function of its spec, its containers and the worker's memory.
//!
//! This is level-triggered: the result does not depend on how the current state came about.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container as Spec, Pod};
use kontiki_runtime::{Container, Run, Share, labels};

use super::instances::{Instance as _, Instances};
use crate::pod::{PodExt as _, is_sidecar, share};

/// First wait before a restart after the immediate one (kubelet's `backOffPeriod`).
const FIRST_MS: u64 = 10_000;
/// Longest wait before a restart (kubelet's `MaxContainerBackOff`).
const CAP_MS: u64 = 300_000;
/// After running for this long, a container's back-off is reset.
const RESET_MS: u64 = 2 * CAP_MS;

/// Restart waits of one container name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restarts {
    delay_ms: u64,
    updated_ms: u64,
}

/// Why a container does not run yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting {
    /// Reason of the waiting state.
    pub reason: &'static str,
    /// Its message.
    pub message: String,
}

/// Why a container is to end, and how much time it gets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condemned {
    /// The event's text.
    pub message: String,
    /// Seconds; the pod's grace when there are none.
    pub grace_s: Option<u64>,
}

/// A change of resources that waits for room, or for the engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resize {
    /// The condition that tells it, and its reason.
    pub told: (&'static str, &'static str),
    /// The condition's message.
    pub message: String,
    /// When to try again, in Unix milliseconds.
    pub retry_ms: u64,
}

/// What a worker remembers in addition to the state of the containers.
#[derive(Debug, Default)]
pub struct Memory {
    /// Restart waits by container name.
    pub restarts: BTreeMap<String, Restarts>,
    /// Starts that failed by container name: why, and when to try again.
    pub failed_starts: BTreeMap<String, (Waiting, u64)>,
    /// Containers (ids) whose startup probe succeeded.
    pub started: BTreeSet<String>,
    /// The id of the container whose postStart hook is running. It counts as started after the hook has ended.
    pub hooked: Option<String>,
    /// Containers (ids) whose readiness probe succeeds.
    pub ready: BTreeSet<String>,
    /// Containers (ids) that a probe or a hook condemned.
    pub condemned: BTreeMap<String, Condemned>,
    /// The pod has failed, whatever its containers do: reason and message.
    pub failed: Option<(String, String)>,
    /// The node has rejected the pod, so it never ran here.
    pub refused: bool,
    /// The pod is being evicted, with this many seconds of grace.
    pub evicted_s: Option<u64>,
    /// Resources that it does not have yet.
    pub resize: Option<Resize>,
    /// The pod's phase was final before.
    pub was_final: bool,
    /// Its containers are removed, so the last status is all that is known of them.
    pub keeps_status: bool,
    /// All containers have stopped, but the pod's devices are still in use. This must not be reported yet, because the control
    /// plane would reassign the devices.
    pub keeps_devices: bool,
}

/// One thing to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Create and start a pause container and connect it.
    NewSandbox {
        /// Its number.
        attempt: u32,
    },
    /// Create and start a container.
    Start {
        /// Its name.
        name: String,
        /// Its number.
        attempt: u32,
    },
    /// End a container, with grace.
    End {
        /// Its id.
        id: String,
        /// Why.
        why: Condemned,
    },
    /// Give a running container another share of the machine.
    Resize {
        /// Its id.
        id: String,
        /// The share.
        share: Share,
    },
    /// End the pause container: nothing needs the namespaces any more.
    EndSandbox {
        /// Its id.
        id: String,
    },
}

/// The next steps, the waiting states to report, and when to plan again.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// In order.
    pub steps: Vec<Step>,
    /// By container name.
    pub waiting: BTreeMap<String, Waiting>,
    /// Unix milliseconds.
    pub wake_ms: Option<u64>,
}

/// The next steps of a pod that is to run.
pub fn plan(pod: &Pod, instances: &Instances, memory: &Memory, now_ms: u64) -> Plan {
    let mut planner = Planner {
        pod,
        instances,
        memory,
        now_ms,
        plan: Plan::default(),
    };
    planner.run();
    planner.plan
}

/// Whether the pod will never run anything again.
pub fn is_over(pod: &Pod, instances: &Instances, memory: &Memory) -> bool {
    if memory.was_final || memory.failed.is_some() {
        return true;
    }
    let code = |spec: &Spec| instances.newest(&spec.name)?.exit_code();
    let failed =
        |init: &Spec| code(init).is_some_and(|code| code != 0 && !restarts(pod, init, code));
    if pod
        .inits()
        .iter()
        .any(|init| !is_sidecar(init) && failed(init))
    {
        return true;
    }
    let containers = &pod.spec().containers;
    let is_over = |spec: &Spec| code(spec).is_some_and(|code| !restarts(pod, spec, code));
    containers.iter().all(is_over)
}

/// Whether a container that ended runs again: by its own rules, its own policy, or the pod's.
fn restarts(pod: &Pod, spec: &Spec, code: i32) -> bool {
    for rule in spec.restart_policy_rules.iter().flatten() {
        let Some(codes) = &rule.exit_codes else {
            continue;
        };
        let listed = codes.values.iter().flatten().any(|value| *value == code);
        if listed == (codes.operator == "In") {
            return true;
        }
    }
    match spec
        .restart_policy
        .as_deref()
        .unwrap_or(pod.restart_policy())
    {
        "Never" => false,
        "OnFailure" => code != 0,
        _ => true,
    }
}

struct Planner<'a> {
    pod: &'a Pod,
    instances: &'a Instances,
    memory: &'a Memory,
    now_ms: u64,
    plan: Plan,
}

impl Planner<'_> {
    fn run(&mut self) {
        if is_over(self.pod, self.instances, self.memory) {
            self.wind_up();
            return;
        }
        let Some(sandbox) = self.instances.running_sandbox() else {
            // Containers that still run use namespaces of the old sandbox.
            self.end_all();
            if self.plan.steps.is_empty() {
                let attempt = self.instances.next_attempt(labels::PAUSE);
                self.plan.steps.push(Step::NewSandbox { attempt });
            }
            return;
        };
        let since = sandbox.created_ms;
        for running in self.instances.running() {
            let name = running.container();
            if running.created_ms < since {
                self.end(
                    running,
                    format!("Stopping container {name}: its sandbox is gone"),
                );
            } else if let Some(why) = self.memory.condemned.get(&running.id) {
                let (id, why) = (running.id.clone(), why.clone());
                self.plan.steps.push(Step::End { id, why });
            } else if self.image_changed(running) {
                let message = format!("Container {name} definition changed, will be restarted");
                self.end(running, message);
            } else {
                self.resize(running);
            }
        }
        for spec in self.pod.ephemerals() {
            // Once, whatever becomes of it.
            if self
                .instances
                .newest(&spec.name)
                .is_none_or(|found| found.run == Run::Created)
            {
                self.start(&spec);
            }
        }
        if self.inits_done() {
            let containers: &[Spec] = &self.pod.spec().containers;
            containers.iter().for_each(|spec| self.keep_running(spec));
        }
    }

    /// A pod that is over gives its processes and namespaces back.
    fn wind_up(&mut self) {
        self.end_all();
        if self.plan.steps.is_empty()
            && let Some(sandbox) = self.instances.running_sandbox()
        {
            self.plan.steps.push(Step::EndSandbox {
                id: sandbox.id.clone(),
            });
        }
    }

    fn end_all(&mut self) {
        for running in self.instances.running() {
            self.end(
                running,
                format!("Stopping container {}", running.container()),
            );
        }
    }

    fn end(&mut self, container: &Container, message: String) {
        let grace_s = self.memory.evicted_s;
        self.plan.steps.push(Step::End {
            id: container.id.clone(),
            why: Condemned { message, grace_s },
        });
    }

    /// Updates the resources of a container to its spec, by a restart if its resize policy demands that.
    fn resize(&mut self, running: &Container) {
        let Some(wanted) = lacks_share(self.pod, running) else {
            return;
        };
        let waits = self.memory.resize.as_ref();
        if waits.is_some_and(|resize| self.now_ms < resize.retry_ms) {
            return;
        }
        let (name, has) = (running.container(), running.share);
        let cpu = (wanted.cpu_shares, wanted.cpu_quota_us) != (has.cpu_shares, has.cpu_quota_us);
        let memory = wanted.memory_bytes != has.memory_bytes;
        let policies = self.pod.container(name);
        let policies = policies.and_then(|spec| spec.resize_policy.as_ref());
        let restarts = policies.into_iter().flatten().any(|policy| {
            let changes = (policy.resource_name == "cpu" && cpu)
                || (policy.resource_name == "memory" && memory);
            changes && policy.restart_policy == "RestartContainer"
        });
        if restarts {
            let message = format!("Container {name} resize requires restart");
            self.end(running, message);
        } else {
            let id = running.id.clone();
            self.plan.steps.push(Step::Resize { id, share: wanted });
        }
    }

    fn image_changed(&self, running: &Container) -> bool {
        let spec = self.pod.container(running.container());
        let wanted = spec.and_then(|spec| spec.image.as_ref());
        wanted.is_some() && running.labels.get(labels::IMAGE) != wanted
    }

    /// Goes through init containers in order; false while one is not where it should be.
    fn inits_done(&mut self) -> bool {
        let pod = self.pod;
        let any_started = pod
            .spec()
            .containers
            .iter()
            .any(|spec| self.instances.current(&spec.name).is_some());
        for init in pod.inits() {
            if is_sidecar(init) {
                self.keep_running(init);
                let running = self
                    .instances
                    .current(&init.name)
                    .filter(|it| it.run.is_running());
                let started = running.is_some_and(|it| is_started(init, it, self.memory));
                if !started && !any_started {
                    return false;
                }
            } else if !any_started {
                match self.instances.current(&init.name).map(|found| &found.run) {
                    Some(Run::Exited { code: 0, .. }) => {}
                    Some(Run::Running { .. }) => return false,
                    Some(Run::Exited { finished_ms, .. }) => {
                        self.restart(init, *finished_ms);
                        return false;
                    }
                    Some(Run::Created) | None => {
                        self.start(init);
                        return false;
                    }
                }
            }
        }
        true
    }

    fn keep_running(&mut self, spec: &Spec) {
        match self.instances.newest(&spec.name).map(|found| &found.run) {
            Some(Run::Running { .. }) => {}
            Some(Run::Exited {
                code, finished_ms, ..
            }) => {
                if restarts(self.pod, spec, *code) {
                    self.restart(spec, *finished_ms);
                }
            }
            Some(Run::Created) | None => self.start(spec),
        }
    }

    fn restart(&mut self, spec: &Spec, finished_ms: u64) {
        let restarts = self.memory.restarts.get(&spec.name);
        let Some(at_ms) = restarts.and_then(|waits| waits.not_before(finished_ms, self.now_ms))
        else {
            self.start(spec);
            return;
        };
        let delay_s = restarts.map_or(0, |waits| waits.delay_ms / 1000);
        let delay = if delay_s < 60 {
            format!("{delay_s}s")
        } else {
            format!("{}m{}s", delay_s / 60, delay_s % 60)
        };
        let message = format!(
            "back-off {delay} restarting failed container={} pod={}_{}({})",
            spec.name,
            self.pod.name(),
            self.pod.namespace(),
            self.pod.uid()
        );
        self.wait(
            spec,
            Waiting {
                reason: "CrashLoopBackOff",
                message,
            },
            at_ms,
        );
    }

    fn start(&mut self, spec: &Spec) {
        if let Some((waiting, at_ms)) = self.memory.failed_starts.get(&spec.name)
            && self.now_ms < *at_ms
        {
            self.wait(spec, waiting.clone(), *at_ms);
            return;
        }
        // A container that was created and not started (the agent died in between) is started now.
        let attempt = match self.instances.current(&spec.name) {
            Some(found) if found.run == Run::Created => found.attempt(),
            _ => self.instances.next_attempt(&spec.name),
        };
        self.plan.steps.push(Step::Start {
            name: spec.name.clone(),
            attempt,
        });
    }

    fn wait(&mut self, spec: &Spec, waiting: Waiting, until_ms: u64) {
        self.plan.waiting.insert(spec.name.clone(), waiting);
        let wake = self
            .plan
            .wake_ms
            .map_or(until_ms, |wake| wake.min(until_ms));
        self.plan.wake_ms = Some(wake);
    }
}

/// The share that a running container is to have, when it has another.
pub fn lacks_share(pod: &Pod, running: &Container) -> Option<Share> {
    let spec = pod.container(running.container())?;
    let wanted = share::share(pod, spec).ok()?;
    (wanted != running.share).then_some(wanted)
}

/// Whether a running container is through with its hook and passed its startup probe, as far as it has them.
pub fn is_started(spec: &Spec, running: &Container, memory: &Memory) -> bool {
    let is_probed = spec.startup_probe.is_none() || memory.started.contains(&running.id);
    is_probed && memory.hooked.as_ref() != Some(&running.id)
}

impl Restarts {
    /// When a container that ended at `finished_ms` may start again; `None` for now.
    fn not_before(self, finished_ms: u64, now_ms: u64) -> Option<u64> {
        if finished_ms.saturating_sub(self.updated_ms) > RESET_MS {
            return None;
        }
        let at_ms = finished_ms + self.delay_ms;
        (now_ms < at_ms).then_some(at_ms)
    }

    /// The waits after one more restart at `now_ms`.
    pub fn after_restart(previous: Option<Self>, now_ms: u64) -> Self {
        let delay_ms = match previous {
            Some(waits) if now_ms.saturating_sub(waits.updated_ms) <= RESET_MS => {
                (waits.delay_ms * 2).min(CAP_MS)
            }
            _ => FIRST_MS,
        };
        Self {
            delay_ms,
            updated_ms: now_ms,
        }
    }
}

#[cfg(test)]
mod tests;
