//! The Deployment, DaemonSet, Job or CronJob that runs a service's pods.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail};
use k8s_openapi::api::apps::v1::{
    DaemonSet, DaemonSetSpec, DaemonSetStatus, Deployment, DeploymentSpec, DeploymentStatus,
};
use k8s_openapi::api::batch::v1::{
    CronJob, CronJobSpec, CronJobStatus, Job, JobSpec, JobStatus, PodFailurePolicy,
    PodFailurePolicyOnPodConditionsPattern, PodFailurePolicyRule,
};
use k8s_openapi::api::core::v1::{Container, PodSpec, PodTemplateSpec, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::annotation;
use kontiki_client::typed::Decode;
use kontiki_pod_options::{POD_ANNOTATION, PodOptions};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::fields;
use crate::names::{kind_of, name_of};
use crate::service::Dependency;

/// Annotation of a workload with its [`Record`].
pub const RECORD: &str = "kontiki.io/compose-workload";

/// What commands other than `up` need to know about a workload, so that they work without the file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Record {
    /// Maps the name of each container to the name of its service.
    pub services: BTreeMap<String, String>,
    /// The length of the workload's longest chain of dependencies. Deeper workloads start later and
    /// stop earlier.
    pub depth: usize,
    /// When one of these services is restarted, this workload is restarted too.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub restarts_with: BTreeSet<String>,
    /// The conditions that must be met before the workload starts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<Dependency>,
}

impl Record {
    pub fn of(workload: &Workload) -> Self {
        serde_json::from_str(workload.annotation(RECORD).unwrap_or_default()).unwrap_or_else(|_| {
            // Earlier versions wrote no record.
            let names = workload.containers().iter().map(|it| (it.name.clone(), it.name.clone()));
            Self { services: names.collect(), ..Self::default() }
        })
    }
}

/// A workload that was converted from a service, or read from the cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct Workload {
    pub metadata: ObjectMeta,
    pub kind: Kind,
}

/// The spec and the status of a workload. A workload that was just converted has an empty status.
#[derive(Debug, Clone, PartialEq)]
pub enum Kind {
    Deployment(DeploymentSpec, DeploymentStatus),
    DaemonSet(DaemonSetSpec, DaemonSetStatus),
    Job(JobSpec, JobStatus),
    CronJob(CronJobSpec, CronJobStatus),
}

impl Decode for Workload {
    fn decode(object: &Value) -> Result<Self> {
        let (metadata, kind) = match kind_of(object) {
            "Deployment" => {
                let Deployment { metadata, spec, status } = Deployment::decode(object)?;
                (metadata, Kind::Deployment(spec, status.unwrap_or_default()))
            }
            "DaemonSet" => {
                let DaemonSet { metadata, spec, status } =
                    kontiki_base::json::from_value(object)
                        .context("the server returned an invalid DaemonSet")?;
                (metadata, Kind::DaemonSet(spec, status.unwrap_or_default()))
            }
            "Job" => {
                let Job { metadata, spec, status } = Job::decode(object)?;
                (metadata, Kind::Job(spec.unwrap_or_default(), status.unwrap_or_default()))
            }
            "CronJob" => {
                let CronJob { metadata, mut spec, status } = CronJob::decode(object)?;
                spec.job_template.spec.get_or_insert_default();
                (metadata, Kind::CronJob(spec, status.unwrap_or_default()))
            }
            other => bail!("the server returned the kind {other:?} in place of a workload"),
        };
        Ok(Self { metadata, kind })
    }
}

impl Workload {
    /// The object without its status, as it is applied.
    pub fn to_json(&self) -> Value {
        let metadata = self.metadata.clone();
        match self.kind.clone() {
            Kind::Deployment(spec, _) => json!(Deployment { metadata, spec, status: None }),
            Kind::DaemonSet(spec, _) => json!(DaemonSet { metadata, spec, status: None }),
            Kind::Job(spec, _) => json!(Job { metadata, spec: Some(spec), status: None }),
            Kind::CronJob(spec, _) => json!(CronJob { metadata, spec, status: None }),
        }
    }

    pub fn kind_name(&self) -> &'static str {
        match self.kind {
            Kind::Deployment(..) => "Deployment",
            Kind::DaemonSet(..) => "DaemonSet",
            Kind::Job(..) => "Job",
            Kind::CronJob(..) => "CronJob",
        }
    }

    pub fn name(&self) -> &str {
        self.metadata.name.or_empty()
    }

    pub fn label(&self, key: &str) -> &str {
        fields::label(&self.metadata, key)
    }

    pub fn annotation(&self, key: &str) -> Option<&str> {
        annotation(&self.metadata, key)
    }

    pub fn template(&self) -> &PodTemplateSpec {
        match &self.kind {
            Kind::Deployment(spec, _) => &spec.template,
            Kind::DaemonSet(spec, _) => &spec.template,
            Kind::Job(spec, _) => &spec.template,
            Kind::CronJob(spec, _) => {
                let job = spec.job_template.spec.as_ref();
                &job.expect("the conversion and `decode` give every CronJob a Job").template
            }
        }
    }

    fn template_mut(&mut self) -> &mut PodTemplateSpec {
        match &mut self.kind {
            Kind::Deployment(spec, _) => &mut spec.template,
            Kind::DaemonSet(spec, _) => &mut spec.template,
            Kind::Job(spec, _) => &mut spec.template,
            Kind::CronJob(spec, _) => &mut spec.job_template.spec.get_or_insert_default().template,
        }
    }

    /// The spec of a Job, or of the Jobs that a CronJob creates.
    pub fn job_spec(&self) -> Option<&JobSpec> {
        match &self.kind {
            Kind::Job(spec, _) => Some(spec),
            Kind::CronJob(spec, _) => spec.job_template.spec.as_ref(),
            Kind::Deployment(..) | Kind::DaemonSet(..) => None,
        }
    }

    fn job_spec_mut(&mut self) -> Option<&mut JobSpec> {
        match &mut self.kind {
            Kind::Job(spec, _) => Some(spec),
            Kind::CronJob(spec, _) => spec.job_template.spec.as_mut(),
            Kind::Deployment(..) | Kind::DaemonSet(..) => None,
        }
    }

    pub fn pod_metadata_mut(&mut self) -> &mut ObjectMeta {
        self.template_mut().metadata.get_or_insert_default()
    }

    pub fn pod_spec(&self) -> Option<&PodSpec> {
        self.template().spec.as_ref()
    }

    pub fn pod_spec_mut(&mut self) -> &mut PodSpec {
        self.template_mut().spec.get_or_insert_default()
    }

    pub fn containers(&self) -> &[Container] {
        self.pod_spec().map_or(&[], |it| &it.containers)
    }

    pub fn pod_options(&self) -> Result<PodOptions> {
        let metadata = self.template().metadata.as_ref();
        let text = metadata.and_then(|it| annotation(it, POD_ANNOTATION));
        Ok(serde_json::from_str(text.unwrap_or_default())?)
    }

    /// The `terminationGracePeriodSeconds` of the pods, or 0 if it is not set.
    pub fn grace_seconds(&self) -> u64 {
        let seconds = self.pod_spec().and_then(|it| it.termination_grace_period_seconds);
        seconds.and_then(|it| it.try_into().ok()).unwrap_or(0)
    }

    /// The names of the objects of `kind` that the pods mount: ConfigMaps, Secrets, or else claims.
    /// A Secret that a container imports as its environment counts too.
    pub fn mounted(&self, kind: &str) -> BTreeSet<&str> {
        let name_in: fn(&Volume) -> Option<&str> = match kind {
            "ConfigMap" => |it| Some(&it.config_map.as_ref()?.name),
            "Secret" => |it| it.secret.as_ref()?.secret_name.as_deref(),
            _ => |it| Some(&it.persistent_volume_claim.as_ref()?.claim_name),
        };
        let volumes = self.pod_spec().into_iter().flat_map(|it| it.volumes.or_empty());
        let mut names: BTreeSet<&str> = volumes.filter_map(name_in).collect();
        if kind == "Secret" {
            let imported = self.containers().iter().flat_map(|it| it.env_from.or_empty());
            names.extend(imported.filter_map(|it| Some(it.secret_ref.as_ref()?.name.as_str())));
        }
        names
    }

    /// The paths of its `hostPath` volumes.
    pub fn host_paths(&self) -> impl Iterator<Item = &str> {
        let volumes = self.pod_spec().into_iter().flat_map(|it| it.volumes.or_empty());
        volumes.filter_map(|it| Some(it.host_path.as_ref()?.path.as_str()))
    }

    /// Whether the workload mounts `object`, or `object` is a NetworkPolicy, which may apply to its
    /// pods.
    pub fn may_need(&self, object: &Value) -> bool {
        kind_of(object) == "NetworkPolicy"
            || self.mounted(kind_of(object)).contains(name_of(object))
    }

    pub fn is_job(&self) -> bool {
        matches!(self.kind, Kind::Job(..))
    }

    /// Whether it is the CronJob of a scheduled task, whose pods `up` neither starts nor waits for.
    pub fn is_scheduled(&self) -> bool {
        matches!(self.kind, Kind::CronJob(..))
    }

    /// Whether it is a Job that has completed.
    pub fn is_complete(&self) -> bool {
        self.has_job_condition("Complete")
    }

    /// Whether it is a Job that has failed.
    pub fn has_failed(&self) -> bool {
        self.has_job_condition("Failed")
    }

    pub fn is_finished(&self) -> bool {
        self.is_complete() || self.has_failed()
    }

    fn has_job_condition(&self, type_: &str) -> bool {
        let Kind::Job(_, status) = &self.kind else { return false };
        status.conditions.or_empty().iter().any(|it| it.type_ == type_ && it.status == "True")
    }

    /// Why a Deployment cannot create its pods, if it cannot.
    pub fn replica_failure(&self) -> Option<&str> {
        let Kind::Deployment(_, status) = &self.kind else { return None };
        let mut conditions = status.conditions.or_empty().iter();
        let failure = conditions
            .find(|it| it.type_.or_empty() == "ReplicaFailure" && it.status.or_empty() == "True")?;
        Some(failure.message.or_empty())
    }

    /// The type of a Deployment's strategy.
    pub fn strategy(&self) -> Option<&str> {
        let Kind::Deployment(spec, _) = &self.kind else { return None };
        spec.strategy.as_ref()?.type_.as_deref()
    }
}

/// Lets the agents count the retries of a Job that has a retry limit, instead of the Job
/// controller. The controller would also count restarts by users, and would delete the pod and its
/// log during the last retry.
pub fn retry_in_place(workload: &mut Workload) {
    if let Some(spec) = workload.job_spec_mut()
        && spec.backoff_limit.is_some_and(|limit| limit < i32::MAX)
    {
        spec.backoff_limit = Some(0);
        workload.pod_spec_mut().restart_policy = Some("Never".to_owned());
        ignore_evictions(workload);
    }
}

/// Makes a Job without retries replace a pod that is evicted, as by a drain, instead of failing.
/// The API only allows a pod failure policy if the restart policy is `Never`.
pub fn ignore_evictions(workload: &mut Workload) {
    if let Some(spec) = workload.job_spec_mut()
        && spec.template.spec.as_ref().is_some_and(|it| it.restart_policy.or_empty() == "Never")
    {
        let disrupted = PodFailurePolicyOnPodConditionsPattern {
            type_: "DisruptionTarget".to_owned(),
            status: Some("True".to_owned()),
        };
        let rule = PodFailurePolicyRule {
            action: "Ignore".to_owned(),
            on_exit_codes: None,
            on_pod_conditions: Some(vec![disrupted]),
        };
        spec.pod_failure_policy = Some(PodFailurePolicy { rules: vec![rule] });
    }
}
