//! The resource usage of a container. CRI's statistics lack throttling and the page cache, and
//! their disk usage comes from a periodic scan of all containers.

use std::path::Path;

use prost::Message as _;

use super::inspect::Status;
use super::native_messages::{
    Any, METRICS, MetricsRequest, MetricsResponse, MetricsV1, MetricsV2, SNAPSHOT_USAGE,
    UsageRequest, UsageResponse,
};
use super::{CALL_TIMEOUT, Cri, logs, oci};
use crate::{Disk, Error, Result, Stats, Throttling};

impl Cri {
    pub(super) async fn stats_inner(&self, id: &str) -> Result<Stats> {
        let request = MetricsRequest { filters: vec![format!("id=={id:?}")] };
        let found: MetricsResponse = self.unary(METRICS, request, CALL_TIMEOUT).await?;
        match found.metrics.into_iter().find_map(|it| it.data) {
            Some(metrics) => stats(&metrics),
            // As on Docker, a container that does not run uses nothing.
            None => self.status(id).await.map(|_| Stats::default()),
        }
    }

    pub(super) async fn disk_inner(&self, id: &str) -> Result<Disk> {
        let Status::Container(status) = self.status(id).await? else {
            // A sandbox has a read-only root and no log.
            return Ok(Disk::default());
        };
        let container = oci::container(&self.connection, &status.id).await?;
        let request =
            UsageRequest { snapshotter: container.snapshotter, key: container.snapshot_key };
        let usage: UsageResponse = self.unary(SNAPSHOT_USAGE, request, CALL_TIMEOUT).await?;
        Ok(Disk {
            root_bytes: usage.size.max(0).cast_unsigned(),
            log_bytes: logs::size(Path::new(&status.log_path)),
        })
    }
}

fn stats(Any { type_url, value }: &Any) -> Result<Stats> {
    let stats = if type_url.ends_with("cgroups.v1.Metrics") {
        MetricsV1::decode(&**value).ok().map(from_cgroup_v1)
    } else if type_url.ends_with("cgroups.v2.Metrics") {
        MetricsV2::decode(&**value).ok().map(from_cgroup_v2)
    } else {
        None
    };
    stats.ok_or_else(|| Error::Refused(format!("failed to read metrics of the type {type_url}")))
}

fn from_cgroup_v1(metrics: MetricsV1) -> Stats {
    let cpu = metrics.cpu.unwrap_or_default();
    let memory = metrics.memory.unwrap_or_default();
    let throttling = cpu.throttling.unwrap_or_default();
    let used = memory.usage.unwrap_or_default();
    Stats {
        cpu_ns: cpu.usage.map_or(0, |it| it.total),
        memory_bytes: used.usage,
        working_set_bytes: used.usage.saturating_sub(memory.total_inactive_file),
        rss_bytes: memory.total_rss,
        cache_bytes: memory.total_cache,
        page_faults: memory.total_pg_fault,
        major_page_faults: memory.total_pg_maj_fault,
        memory_failures: used.failcnt,
        throttling: Throttling {
            periods: throttling.periods,
            throttled_periods: throttling.throttled_periods,
            throttled_ns: throttling.throttled_time,
        },
    }
}

fn from_cgroup_v2(metrics: MetricsV2) -> Stats {
    let cpu = metrics.cpu.unwrap_or_default();
    let memory = metrics.memory.unwrap_or_default();
    Stats {
        cpu_ns: cpu.usage_usec.saturating_mul(1000),
        memory_bytes: memory.usage,
        working_set_bytes: memory.usage.saturating_sub(memory.inactive_file),
        rss_bytes: memory.anon,
        cache_bytes: memory.file,
        page_faults: memory.pgfault,
        major_page_faults: memory.pgmajfault,
        memory_failures: 0,
        throttling: Throttling {
            periods: cpu.nr_periods,
            throttled_periods: cpu.nr_throttled,
            throttled_ns: cpu.throttled_usec.saturating_mul(1000),
        },
    }
}
