//! Controllers that run pods, scale them, and limit their disruption.

pub(crate) mod cron_job;
pub(crate) mod daemon_set;
pub(crate) mod deployment;
pub(crate) mod disruption;
pub(crate) mod hash;
pub(crate) mod history;
pub(crate) mod horizontal_pod_autoscaler;
pub(crate) mod int_or_percent;
pub(crate) mod job;
pub(crate) mod job_ttl;
pub(crate) mod replica_set;
pub(crate) mod replicas;
pub(crate) mod replication_controller;
pub(crate) mod stateful_set;
