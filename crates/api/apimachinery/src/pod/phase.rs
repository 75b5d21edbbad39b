//! The phase of a pod (`status.phase`).

use std::fmt;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Where a pod is in its life cycle.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PodPhase {
    #[default]
    Pending,
    Running,
    Succeeded,
    Failed,
    /// Also stands for any other value, since Kubernetes does not validate the field.
    #[serde(other)]
    Unknown,
}

impl PodPhase {
    /// Parses `status.phase`. A pod without a phase is pending.
    pub fn parse(phase: Option<&str>) -> Self {
        match phase {
            None | Some("" | "Pending") => Self::Pending,
            Some("Running") => Self::Running,
            Some("Succeeded") => Self::Succeeded,
            Some("Failed") => Self::Failed,
            Some(_) => Self::Unknown,
        }
    }

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "Pending",
            Self::Running => "Running",
            Self::Succeeded => "Succeeded",
            Self::Failed => "Failed",
            Self::Unknown => "Unknown",
        }
    }

    /// Whether the pod's containers have ended and will not be restarted.
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }
}

impl fmt::Display for PodPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A pod or its status, in any of its representations.
pub trait HasPhase {
    fn phase(&self) -> PodPhase;
}

impl HasPhase for PodStatus {
    fn phase(&self) -> PodPhase {
        PodPhase::parse(self.phase.as_deref())
    }
}

impl HasPhase for Pod {
    fn phase(&self) -> PodPhase {
        self.status.as_ref().map_or(PodPhase::Pending, HasPhase::phase)
    }
}

/// A pod as JSON.
impl HasPhase for Value {
    fn phase(&self) -> PodPhase {
        PodPhase::parse(self["status"]["phase"].as_str())
    }
}
