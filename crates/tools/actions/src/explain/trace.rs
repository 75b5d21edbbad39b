//! A [`Trace`] records each step of a request on its way to a pod, and whether the step works.

use serde::Serialize;

use super::Cause;

/// The steps of the requests for one port of a Service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Trace {
    /// Such as `shop.example.com/api to web:80`.
    pub request: String,
    pub steps: Vec<Step>,
    /// What the steps have found. They appear among the explanation's causes.
    #[serde(skip)]
    pub(super) causes: Vec<Cause>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Step {
    /// `Ingress`, `HTTPRoute`, `GRPCRoute`, `Service`, `Endpoints`, `NetworkPolicy` or `Pod`.
    pub stage: &'static str,
    pub outcome: StepOutcome,
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum StepOutcome {
    Passed,
    Failed,
    /// The step could not be tried or evaluated, so it may well fail.
    Unknown,
}

impl Trace {
    pub(super) fn new(request: String) -> Self {
        Self { request, ..Self::default() }
    }

    pub(super) fn add(&mut self, stage: &'static str, outcome: StepOutcome, message: String) {
        self.steps.push(Step { stage, outcome, message });
    }

    pub(super) fn pass(&mut self, stage: &'static str, message: impl Into<String>) {
        self.add(stage, StepOutcome::Passed, message.into());
    }

    pub(super) fn unknown(&mut self, stage: &'static str, message: impl Into<String>) {
        self.add(stage, StepOutcome::Unknown, message.into());
    }

    /// Adds a failed step whose cause the explanation already has.
    pub(super) fn stop(&mut self, stage: &'static str, message: impl Into<String>) {
        self.add(stage, StepOutcome::Failed, message.into());
    }

    pub(super) fn fail(&mut self, stage: &'static str, cause: Cause) {
        self.stop(stage, cause.summary.clone());
        self.causes.push(cause);
    }

    pub(super) fn has_failed_at(&self, stage: &str) -> bool {
        self.steps.iter().any(|step| step.stage == stage && step.outcome == StepOutcome::Failed)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.steps.iter().any(|step| step.outcome == StepOutcome::Failed)
    }
}
