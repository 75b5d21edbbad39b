//! A node's resources, and the thresholds at which the agent reclaims them.

pub use kontiki_config::ImageGc;

/// An eviction threshold: a quantity or a percentage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Threshold {
    Bytes(u64),
    Percent(u64),
}

impl Threshold {
    pub fn resolve(self, size: u64) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Percent(percent) => size / 100 * percent,
        }
    }
}

/// The node evicts pods when less than this is available (kubelet's `evictionHard`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Thresholds {
    /// Free memory (`memory.available`).
    pub memory: Threshold,
    /// Free disk (`nodefs.available`).
    pub disk: Threshold,
    /// Free inodes (`nodefs.inodesFree`).
    pub inodes: Threshold,
}

impl Default for Thresholds {
    /// The kubelet's defaults, except for 5% of the disk instead of 10%, to suit small machines.
    fn default() -> Self {
        Self {
            memory: Threshold::Bytes(100 << 20),
            disk: Threshold::Percent(5),
            inodes: Threshold::Percent(5),
        }
    }
}

/// An amount of each resource of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Capacity {
    pub cpu_milli: u64,
    pub memory_bytes: u64,
    /// Disk for images, logs and `emptyDir`.
    pub ephemeral_storage_bytes: u64,
    pub pods: u32,
}

/// The default of the kubelet's `maxPods`.
pub const DEFAULT_PODS: u32 = 110;
