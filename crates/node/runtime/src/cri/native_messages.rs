//! The calls of containerd's own API for containers, tasks and their usage, and their messages,
//! with only the fields that we use.

pub(super) const GET_CONTAINER: &str = "/containerd.services.containers.v1.Containers/Get";
pub(super) const UPDATE_CONTAINER: &str = "/containerd.services.containers.v1.Containers/Update";
pub(super) const LIST_CONTAINERS: &str = "/containerd.services.containers.v1.Containers/List";
pub(super) const DELETE_CONTAINER: &str = "/containerd.services.containers.v1.Containers/Delete";
pub(super) const DELETE_TASK: &str = "/containerd.services.tasks.v1.Tasks/Delete";
pub(super) const GET_PROCESS: &str = "/containerd.services.tasks.v1.Tasks/Get";
pub(super) const EXEC_PROCESS: &str = "/containerd.services.tasks.v1.Tasks/Exec";
pub(super) const START_PROCESS: &str = "/containerd.services.tasks.v1.Tasks/Start";
pub(super) const WAIT_PROCESS: &str = "/containerd.services.tasks.v1.Tasks/Wait";
pub(super) const KILL_PROCESS: &str = "/containerd.services.tasks.v1.Tasks/Kill";
pub(super) const DELETE_PROCESS: &str = "/containerd.services.tasks.v1.Tasks/DeleteProcess";
pub(super) const METRICS: &str = "/containerd.services.tasks.v1.Tasks/Metrics";
pub(super) const SNAPSHOT_USAGE: &str = "/containerd.services.snapshots.v1.Snapshots/Usage";

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Any {
    #[prost(string, tag = "1")]
    pub type_url: String,
    #[prost(bytes, tag = "2")]
    pub value: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Container {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, optional, tag = "5")]
    pub spec: Option<Any>,
    #[prost(string, tag = "6")]
    pub snapshotter: String,
    #[prost(string, tag = "7")]
    pub snapshot_key: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct GetContainerResponse {
    #[prost(message, optional, tag = "1")]
    pub container: Option<Container>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ListContainersRequest {
    #[prost(string, repeated, tag = "1")]
    pub filters: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ListContainersResponse {
    #[prost(message, repeated, tag = "1")]
    pub containers: Vec<Container>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct UpdateContainerRequest {
    #[prost(message, optional, tag = "1")]
    pub container: Option<Container>,
    #[prost(message, optional, tag = "2")]
    pub update_mask: Option<FieldMask>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct FieldMask {
    #[prost(string, repeated, tag = "1")]
    pub paths: Vec<String>,
}

/// Any request that only names a process. Without `exec_id`, that is the container's first one.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ProcessId {
    #[prost(string, tag = "1")]
    pub container_id: String,
    #[prost(string, tag = "2")]
    pub exec_id: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct GetProcessResponse {
    #[prost(message, optional, tag = "1")]
    pub process: Option<Process>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(super) enum ProcessStatus {
    Unknown = 0,
    Created = 1,
    Running = 2,
    Stopped = 3,
    Paused = 4,
    Pausing = 5,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Process {
    #[prost(uint32, tag = "3")]
    pub pid: u32,
    #[prost(enumeration = "ProcessStatus", tag = "4")]
    pub status: i32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ExecProcessRequest {
    #[prost(string, tag = "1")]
    pub container_id: String,
    #[prost(string, tag = "3")]
    pub stdout: String,
    #[prost(string, tag = "4")]
    pub stderr: String,
    #[prost(message, optional, tag = "6")]
    pub spec: Option<Any>,
    #[prost(string, tag = "7")]
    pub exec_id: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct StartResponse {
    #[prost(uint32, tag = "1")]
    pub pid: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WaitResponse {
    #[prost(uint32, tag = "1")]
    pub exit_status: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct KillRequest {
    #[prost(string, tag = "1")]
    pub container_id: String,
    #[prost(string, tag = "2")]
    pub exec_id: String,
    #[prost(uint32, tag = "3")]
    pub signal: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct UsageRequest {
    #[prost(string, tag = "1")]
    pub snapshotter: String,
    #[prost(string, tag = "2")]
    pub key: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct UsageResponse {
    #[prost(int64, tag = "1")]
    pub size: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct MetricsRequest {
    #[prost(string, repeated, tag = "1")]
    pub filters: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct MetricsResponse {
    #[prost(message, repeated, tag = "1")]
    pub metrics: Vec<Metric>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Metric {
    #[prost(message, optional, tag = "3")]
    pub data: Option<Any>,
}

/// `io.containerd.cgroups.v1.Metrics`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct MetricsV1 {
    #[prost(message, optional, tag = "3")]
    pub cpu: Option<CpuV1>,
    #[prost(message, optional, tag = "4")]
    pub memory: Option<MemoryV1>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct CpuV1 {
    #[prost(message, optional, tag = "1")]
    pub usage: Option<CpuUsageV1>,
    #[prost(message, optional, tag = "2")]
    pub throttling: Option<ThrottleV1>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct CpuUsageV1 {
    #[prost(uint64, tag = "1")]
    pub total: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ThrottleV1 {
    #[prost(uint64, tag = "1")]
    pub periods: u64,
    #[prost(uint64, tag = "2")]
    pub throttled_periods: u64,
    #[prost(uint64, tag = "3")]
    pub throttled_time: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct MemoryV1 {
    #[prost(uint64, tag = "18")]
    pub total_cache: u64,
    #[prost(uint64, tag = "19")]
    pub total_rss: u64,
    #[prost(uint64, tag = "26")]
    pub total_pg_fault: u64,
    #[prost(uint64, tag = "27")]
    pub total_pg_maj_fault: u64,
    #[prost(uint64, tag = "30")]
    pub total_inactive_file: u64,
    #[prost(message, optional, tag = "33")]
    pub usage: Option<MemoryEntryV1>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct MemoryEntryV1 {
    #[prost(uint64, tag = "2")]
    pub usage: u64,
    #[prost(uint64, tag = "4")]
    pub failcnt: u64,
}

/// `io.containerd.cgroups.v2.Metrics`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct MetricsV2 {
    #[prost(message, optional, tag = "2")]
    pub cpu: Option<CpuV2>,
    #[prost(message, optional, tag = "4")]
    pub memory: Option<MemoryV2>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct CpuV2 {
    #[prost(uint64, tag = "1")]
    pub usage_usec: u64,
    #[prost(uint64, tag = "4")]
    pub nr_periods: u64,
    #[prost(uint64, tag = "5")]
    pub nr_throttled: u64,
    #[prost(uint64, tag = "6")]
    pub throttled_usec: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct MemoryV2 {
    #[prost(uint64, tag = "1")]
    pub anon: u64,
    #[prost(uint64, tag = "2")]
    pub file: u64,
    #[prost(uint64, tag = "13")]
    pub inactive_file: u64,
    #[prost(uint64, tag = "18")]
    pub pgfault: u64,
    #[prost(uint64, tag = "19")]
    pub pgmajfault: u64,
    #[prost(uint64, tag = "32")]
    pub usage: u64,
}
