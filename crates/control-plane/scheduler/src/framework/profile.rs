//! Scheduler profiles, selected by a pod's `schedulerName`: which plugins filter, the weights of
//! the scores, and whether to prefer full or empty nodes.

/// The default of `spec.schedulerName`.
pub const DEFAULT_SCHEDULER_NAME: &str = "default-scheduler";

/// How NodeResourcesFit scores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ScoringStrategy {
    /// Prefers emptier nodes.
    #[default]
    LeastAllocated,
    /// Prefers fuller nodes, which packs pods and leaves whole nodes free.
    MostAllocated,
}

/// A scheduler profile. Its constructors are in `plugins/registry.rs`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Profile {
    /// The `schedulerName` that selects this profile.
    pub name: String,
    pub strategy: ScoringStrategy,
    /// Indexed like `PLUGINS`.
    pub(crate) filters: Vec<bool>,
    pub(crate) weights: Vec<i64>,
}

impl Profile {
    /// Whether the filter of the plugin at `idx` is enabled.
    pub fn filters(&self, idx: usize) -> bool {
        self.filters[idx]
    }

    /// The score weight of the plugin at `idx`.
    pub fn weight(&self, idx: usize) -> i64 {
        self.weights[idx]
    }
}
