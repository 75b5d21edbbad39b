//! Starts the probes of running containers, and records their results in the worker's state.

use std::sync::Arc;

use kontiki_agent_core::pod::PodExt as _;
use kontiki_agent_probes::{ProbeKind, ProbeTarget};

use super::Worker;
use super::plan::{self, KillRequest};
use super::pod_containers::ContainerExt as _;
use crate::containers::options::image_probe;

impl Worker {
    pub(super) fn apply_probe_result(&mut self, id: &str, kind: ProbeKind, is_success: bool) {
        let running = self.containers.running().find(|found| found.id == id);
        let Some(name) = running.map(|found| found.container().to_owned()) else {
            return;
        };
        let probe = self.pod.container(&name).and_then(|spec| kind.probe(spec));
        let grace_s = probe.and_then(|probe| probe.termination_grace_period_seconds);
        match (kind, is_success) {
            (ProbeKind::Readiness, true) => {
                self.state.ready.insert(id.to_owned());
            }
            (ProbeKind::Readiness, false) => {
                self.state.ready.remove(id);
            }
            (ProbeKind::Startup, true) => {
                self.state.started.insert(id.to_owned());
            }
            (ProbeKind::Liveness, true) => {}
            (ProbeKind::Startup | ProbeKind::Liveness, false) => {
                let kind = format!("{kind:?}").to_lowercase();
                let message = plan::probe_kill_message(&self.pod, &self.containers, &name, &kind);
                let grace_s = grace_s.map(|seconds| seconds.max(0) as u64);
                let request = KillRequest { message, grace_s };
                self.state.kill_requests.insert(id.to_owned(), request);
            }
        }
    }

    pub(super) fn run_probes(&mut self) {
        // Without the pod's address, probes would go to the node itself.
        if self.addresses.pod_ip.is_none() {
            return;
        }
        let mut missing = Vec::new();
        for running in self.containers.running() {
            let Some(spec) = self.pod.container(running.container()) else {
                continue;
            };
            if self.state.in_post_start.as_ref() == Some(&running.id) {
                continue;
            }
            let started = plan::is_started(spec, running, &self.state);
            let of_image = image_probe(&self.state.options, &running.labels);
            for kind in ProbeKind::ALL {
                let of_image = if kind == ProbeKind::Readiness { of_image.as_ref() } else { None };
                let key = (running.id.clone(), kind);
                // The startup probe runs first. The others start when it has succeeded.
                let due = (kind == ProbeKind::Startup) != started;
                if let Some(probe) = kind.probe(spec).or(of_image)
                    && due
                    && !self.probes.contains_key(&key)
                    && !self.terminations.contains_key(&running.id)
                {
                    missing.push((key, spec.clone(), running.state.clone(), probe.clone()));
                }
            }
        }
        for ((id, kind), container, state, probe) in missing {
            let was_ready = kind == ProbeKind::Readiness && self.state.ready.contains(&id);
            let started_ms = match (self.state.launched_ms.get(&container.name), state) {
                // Compute the container's start time from the monotonic clock, because the wall
                // clock may have been changed since the container engine recorded that time.
                (Some(at_ms), _) => self.unix_ms().saturating_sub(self.now_ms() - at_ms),
                (None, kontiki_runtime::ContainerState::Running { started_ms }) => started_ms,
                (None, _) => 0,
            };
            let target = ProbeTarget {
                node: Arc::clone(&self.deps.node),
                runtime: Arc::clone(&self.deps.runtime),
                prober: Arc::clone(&self.deps.prober),
                events: Arc::clone(&self.deps.events),
                pod: Arc::clone(&self.pod),
                container,
                container_id: id.clone(),
                started_ms,
                pod_ip: self.addresses.pod_ip_text(),
                was_ready,
            };
            let mailbox = Arc::clone(&self.mailbox);
            let running =
                kontiki_agent_probes::start(target, kind, probe, move |it| mailbox.verdict(it));
            self.probes.insert((id, kind), running);
        }
    }
}
