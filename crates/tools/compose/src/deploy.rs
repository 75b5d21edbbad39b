//! Converts the keys `deploy`, `restart` and `scale`. Together with `x-schedule`, they decide
//! whether a service becomes a Deployment, a DaemonSet, a Job or a CronJob.

mod update;

use anyhow::{Context as _, Result, bail, ensure};
use k8s_openapi::api::apps::v1::{
    DaemonSetSpec, DaemonSetUpdateStrategy, DeploymentSpec, DeploymentStrategy,
    RollingUpdateDaemonSet, RollingUpdateDeployment,
};
use k8s_openapi::api::batch::v1::JobSpec;
use k8s_openapi::api::core::v1::{
    Affinity, NodeAffinity, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::names::{label_value, qualified_name};
use kontiki_pod_options::{Lifecycle, RestartPolicy};

use self::update::{Order, Rolling};
use crate::fields::{Labels, non_empty, selector};
use crate::mapping::Mapping;
use crate::pod::Pod;
use crate::schedule::{self, Schedule};
use crate::workload::{Kind, Workload};

/// The default of a Deployment's `progressDeadlineSeconds`.
const PROGRESS_DEADLINE_SECONDS: i32 = 600;
const HOSTNAME: &str = "kubernetes.io/hostname";

/// The restart policy, which decides between a Job and a long-running workload.
#[derive(Clone, Copy, PartialEq)]
enum Restart {
    Always,
    OnFailure(Option<i64>),
    Never,
}

impl From<Restart> for Lifecycle {
    fn from(restart: Restart) -> Self {
        let (restart, limit) = match restart {
            Restart::Always => (RestartPolicy::Always, None),
            Restart::OnFailure(limit) => (RestartPolicy::OnFailure, limit),
            Restart::Never => (RestartPolicy::No, None),
        };
        let max_retries = limit.and_then(|limit| limit.try_into().ok());
        Self { restart, max_retries, ..Self::default() }
    }
}

pub struct Deploy {
    /// The Kubernetes restart policy of the pods. Nodes with a stock kubelet or an older agent
    /// follow this policy, because they ignore `lifecycle`, which holds Docker's restart policy.
    restart: Restart,
    pub lifecycle: Lifecycle,
    replicas: i32,
    is_global: bool,
    /// Whether the service is expected to run to completion.
    is_task: bool,
    schedule: Option<Schedule>,
    update: Option<update::Config>,
    /// Set by [`Self::plan_updates`].
    rolling: Option<Rolling>,
    affinity: Option<Affinity>,
}

impl Deploy {
    /// `is_awaited` means that another service waits for this one to complete.
    pub fn take(
        service: &mut Mapping<'_>,
        deploy: &mut Mapping<'_>,
        is_awaited: bool,
    ) -> Result<Self> {
        let mode = deploy.text("mode")?.unwrap_or_default();
        if mode == "global-job" {
            deploy.note("mode", "the job runs on one node, not on each node");
        }
        let asked = restart(service, deploy)?;
        let schedule = Schedule::take(service)?;
        let restart = match asked {
            Some(Restart::Always) if schedule.is_some() => {
                service.note(
                    "restart",
                    "a scheduled task is not restarted when it exits. Set `restart: \"no\"`, or \
                     `on-failure:3` to retry a failed run.",
                );
                Restart::Never
            }
            None if schedule.is_some() => Restart::Never,
            None if is_awaited => Restart::Never,
            None | Some(Restart::Always) if mode.ends_with("-job") => Restart::OnFailure(None),
            _ => asked.unwrap_or(Restart::Always),
        };
        // A service without a restart policy gets a long-running workload. Even so, a container
        // that exits is not restarted, as with `restart: "no"`.
        let effective = match restart {
            Restart::Always => asked.unwrap_or(Restart::Never),
            other => other,
        };
        let is_global = mode == "global";
        let replicas = count(deploy, "replicas")?.or(count(service, "scale")?).unwrap_or(1);
        if schedule.is_some() {
            let place = service.path(schedule::KEY);
            ensure!(
                !is_global,
                "{place}: a scheduled task cannot run on every node. Remove `deploy.mode`."
            );
            if replicas == 0 {
                service.note(schedule::KEY, "the task never runs, because it is scaled to zero");
            }
        }
        deploy.skip(&["labels", "endpoint_mode"]);
        Ok(Self {
            restart: if is_global { Restart::Always } else { restart },
            lifecycle: effective.into(),
            replicas,
            is_global,
            is_task: is_awaited || mode.ends_with("-job") || schedule.is_some(),
            schedule,
            update: update::Config::take(deploy)?,
            rolling: None,
            affinity: placement(deploy)?,
        })
    }

    pub fn is_single(&self) -> bool {
        self.replicas <= 1 && !self.is_global
    }

    /// `None` for a service that runs on every node.
    pub fn replicas(&self) -> Option<i32> {
        (!self.is_global).then_some(self.replicas)
    }

    /// Whether a placement constraint restricts the service to one named node.
    pub fn is_on_named_node(&self) -> bool {
        named_node(required_terms(self.affinity.as_ref())).is_some()
    }

    /// Makes the service a long-running workload instead of a Job. A service with a domain
    /// (`x-domain`) needs this, because a Job cannot replace its pods gradually. The service's
    /// restart policy still decides whether the nodes restart a container that exits.
    pub fn keep_running(&mut self) -> Result<()> {
        ensure!(!self.is_task, "a service that runs to completion cannot have a domain");
        self.restart = Restart::Always;
        Ok(())
    }

    /// Decides how an update replaces the pods. Call this after all other settings of `pod` have
    /// been made. `note(key, text)` shows the user a note about one key of the service.
    pub fn plan_updates(&mut self, pod: &Pod, has_domain: bool, note: &dyn Fn(&str, &str)) {
        if self.restart == Restart::Always {
            self.rolling = Rolling::choose(self.update.as_ref(), has_domain, pod, note);
        } else if self.update.is_some() {
            note(
                update::KEY,
                "this key is ignored, and an update stops all containers first. That applies to a \
                 service with `restart: \"no\"` or `on-failure`, and to a service whose completion \
                 another service waits for.",
            );
        }
    }

    /// Whether some pods keep running during an update.
    pub fn is_rolling(&self) -> bool {
        self.rolling.is_some()
    }

    pub fn starts_first(&self) -> bool {
        self.rolling.as_ref().is_some_and(|it| it.order == Order::StartFirst)
    }

    /// Whether several pods of the service may run at the same time.
    pub fn has_other_pods(&self, pod: &Pod) -> bool {
        self.is_rolling() || !pod.is_exclusive && (self.update.is_some() || self.replicas > 1)
    }

    /// Returns the restart settings for a "guest": another service that runs in this service's pod
    /// because it has `network_mode: service:NAME`. If the pod belongs to a Job, the guest gets the
    /// settings of this service, so that the Job can complete.
    pub fn guest_lifecycle(
        &self,
        service: &mut Mapping<'_>,
        deploy: &mut Mapping<'_>,
    ) -> Result<Lifecycle> {
        let own = restart(service, deploy)?.unwrap_or(Restart::Never);
        Ok(if self.restart == Restart::Always { own.into() } else { self.lifecycle })
    }

    /// The workload that runs `pod`. `labels` select its pods.
    pub fn into_workload(self, mut pod: Pod, metadata: ObjectMeta, labels: Labels) -> Workload {
        let wait = self.update.map(|it| it.min_ready_seconds);
        let limits = self.rolling.map(Rolling::limits);
        pod.spec.affinity = self.affinity;
        let mut template = pod.into_template(labels.clone());
        let selector = selector(labels);
        let kind = match self.restart {
            Restart::Always if self.is_global => {
                let update_strategy =
                    limits.map(|(max_surge, max_unavailable)| DaemonSetUpdateStrategy {
                        type_: Some("RollingUpdate".to_owned()),
                        rolling_update: Some(RollingUpdateDaemonSet { max_surge, max_unavailable }),
                    });
                let spec = DaemonSetSpec {
                    min_ready_seconds: wait,
                    update_strategy,
                    selector,
                    template,
                    ..Default::default()
                };
                Kind::DaemonSet(spec, Default::default())
            }
            Restart::Always => {
                let type_ = if limits.is_some() { "RollingUpdate" } else { "Recreate" };
                let spec = DeploymentSpec {
                    replicas: Some(self.replicas),
                    min_ready_seconds: wait,
                    // The deadline has to exceed `minReadySeconds`.
                    progress_deadline_seconds: wait
                        .map(|it| it.saturating_add(PROGRESS_DEADLINE_SECONDS)),
                    strategy: Some(DeploymentStrategy {
                        type_: Some(type_.to_owned()),
                        rolling_update: limits.map(|(max_surge, max_unavailable)| {
                            RollingUpdateDeployment { max_surge, max_unavailable }
                        }),
                    }),
                    selector,
                    template,
                    ..Default::default()
                };
                Kind::Deployment(spec, Default::default())
            }
            Restart::Never | Restart::OnFailure(_) => {
                let (policy, retries) = match self.restart {
                    Restart::OnFailure(count) => ("OnFailure", count.map_or(i32::MAX, saturate)),
                    _ => ("Never", 0),
                };
                template.spec.get_or_insert_default().restart_policy = Some(policy.to_owned());
                let spec = JobSpec {
                    backoff_limit: Some(retries),
                    completions: Some(self.replicas),
                    parallelism: Some(self.replicas),
                    template,
                    ..Default::default()
                };
                match self.schedule {
                    Some(schedule) => Kind::CronJob(schedule.into_spec(spec), Default::default()),
                    None => Kind::Job(spec, Default::default()),
                }
            }
        };
        Workload { metadata, kind }
    }
}

/// Reads a number of pods from `key`. The number must fit into the 32 bits of the API's field.
fn count(keys: &mut Mapping<'_>, key: &str) -> Result<Option<i32>> {
    let count = keys.number(key)?.map(i32::try_from).transpose();
    count.with_context(|| format!("{}: expected a number from 0 to {}", keys.path(key), i32::MAX))
}

/// Converts a non-negative number to `i32`, saturating at the maximum.
fn saturate(number: i64) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

fn restart(service: &mut Mapping<'_>, deploy: &mut Mapping<'_>) -> Result<Option<Restart>> {
    let plain = service.text("restart")?;
    let mut policy = deploy.nested("restart_policy")?;
    let condition = policy.text("condition")?;
    let attempts = policy.number("max_attempts")?;
    policy.finish();
    let Some(text) = condition.or(plain) else {
        return Ok(None);
    };
    let (name, count) = text.split_once(':').unwrap_or((&text, ""));
    Ok(Some(match name {
        "no" | "none" | "false" => Restart::Never,
        // To Docker, 0 means no limit.
        "on-failure" => Restart::OnFailure(count.parse().ok().or(attempts).filter(|it| *it > 0)),
        "always" | "unless-stopped" | "any" => Restart::Always,
        _ => bail!(
            "{}: invalid restart policy {text:?}: expected no, always, on-failure or \
             unless-stopped",
            service.path("restart")
        ),
    }))
}

pub fn required_terms(affinity: Option<&Affinity>) -> &[NodeSelectorTerm] {
    let affinity = affinity.and_then(|it| it.node_affinity.as_ref());
    let required =
        affinity.and_then(|it| it.required_during_scheduling_ignored_during_execution.as_ref());
    required.map_or(&[], |it| &it.node_selector_terms)
}

/// The node that a constraint `node.hostname ==` names.
pub fn named_node(terms: &[NodeSelectorTerm]) -> Option<&String> {
    let mut all = terms.iter().flat_map(|it| it.match_expressions.or_empty());
    all.find(|it| it.operator == "In" && it.key == HOSTNAME)?.values.as_ref()?.first()
}

/// Converts constraints such as `node.hostname == x` and `node.labels.y != z` to node affinity.
fn placement(deploy: &mut Mapping<'_>) -> Result<Option<Affinity>> {
    let mut placement = deploy.nested("placement")?;
    let mut terms = Vec::new();
    for constraint in placement.strings("constraints")? {
        let (parts, operator) = match constraint.split_once("!=") {
            Some(parts) => (Some(parts), "NotIn"),
            None => (constraint.split_once("=="), "In"),
        };
        let (key, value) = parts.map_or(("", ""), |(key, value)| (key.trim(), value.trim()));
        let key = match key {
            "node.hostname" => HOSTNAME,
            "node.platform.os" => "kubernetes.io/os",
            key => key.strip_prefix("node.labels.").unwrap_or_default(),
        };
        if qualified_name(key).is_empty() && label_value(value).is_empty() {
            terms.push(NodeSelectorRequirement {
                key: key.to_owned(),
                operator: operator.to_owned(),
                values: Some(vec![value.to_owned()]),
            });
        } else {
            placement.note(
                "constraints",
                format!("{constraint} is ignored: the service may run on other nodes"),
            );
        }
    }
    placement.finish();
    Ok(non_empty(terms).map(|terms| {
        let term = NodeSelectorTerm { match_expressions: Some(terms), match_fields: None };
        let required = NodeSelector { node_selector_terms: vec![term] };
        let affinity = NodeAffinity {
            required_during_scheduling_ignored_during_execution: Some(required),
            ..Default::default()
        };
        Affinity { node_affinity: Some(affinity), ..Default::default() }
    }))
}
