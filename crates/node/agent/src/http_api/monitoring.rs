//! The paths that monitoring tools scrape: metrics, statistics and the configuration.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use kontiki_agent_core::resources::Threshold;
use kontiki_agent_stats::{Usage, agent, metrics, summary};
use kontiki_base::metrics::METRICS;
use serde_json::json;
use tokio::time::timeout;

use super::{HttpApi, HttpResponse, JSON, PROMETHEUS, respond, text};

/// How long a scrape waits for disk measurements and for the runtime's list of containers.
/// Prometheus gives up after 10 seconds by default.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(4);

impl HttpApi {
    /// Serves `/metrics`. If the container runtime fails, only the metrics that depend on it are
    /// left out. The agent's own metrics matter most in that situation.
    pub(super) async fn agent_metrics(&self) -> HttpResponse {
        let machine = Arc::clone(&self.machine);
        let measure = async move { machine.volume_usage().await };
        let (volumes, listed, traffic) = tokio::join!(
            self.sampler.background.unless_slow(SCRAPE_TIMEOUT, measure),
            timeout(SCRAPE_TIMEOUT, self.runtime.list(self.node.label_selector())),
            self.traffic.metrics(),
        );
        let mut body = METRICS.render();
        let (version, identity) = self.setup.get().map(|it| (it.version.as_str(), &it.tls)).unzip();
        body.push_str(&agent::process(&self.node, version, identity));
        body.push_str(&self.exit_counts.render());
        if let Ok(Ok(listed)) = listed {
            body.push_str(&agent::workloads(&self.cache, &listed));
        }
        body.extend(volumes.map(|volumes| metrics::volumes(&volumes, self.node.now_ms())));
        body.extend(traffic);
        respond(StatusCode::OK, PROMETHEUS, body)
    }

    /// `/stats/summary`, `/metrics/resource` or `/metrics/cadvisor`.
    pub(super) async fn usage(&self, path: &str, query: &str) -> HttpResponse {
        let mut usage = match self.sampler.take(&self.node, &*self.runtime).await {
            Ok(usage) => usage,
            Err(error) => return text(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
        };
        match path {
            "/metrics/resource" => {
                usage.read_accounting();
                respond(StatusCode::OK, PROMETHEUS, metrics::resource(&usage))
            }
            "/metrics/cadvisor" => {
                let measure = self.measure_disks(usage.clone());
                let filled = self.sampler.background.unless_slow(SCRAPE_TIMEOUT, measure).await;
                let mut usage = filled.unwrap_or(usage);
                usage.read_accounting();
                respond(StatusCode::OK, PROMETHEUS, metrics::cadvisor(&self.node, &usage))
            }
            _ => {
                // The API server sets this parameter when it serves `kubectl top` and
                // HorizontalPodAutoscalers.
                let is_short = query.split('&').any(|it| it == "only_cpu_and_memory=true");
                if !is_short {
                    match self.measure_disks(usage.clone()).await {
                        Ok(filled) => usage = filled,
                        Err(error) => tracing::debug!(%error, "failed to measure disk usage"),
                    }
                }
                let summary = summary::summary(&self.node, &self.pressure, &usage);
                respond(StatusCode::OK, JSON, summary.to_string())
            }
        }
    }

    /// Adds the disk usage of containers and volumes. The future borrows nothing, so it can keep
    /// running after the request has ended.
    fn measure_disks(
        &self,
        mut usage: Usage,
    ) -> impl Future<Output = kontiki_runtime::Result<Usage>> + use<> {
        let sampler = Arc::clone(&self.sampler);
        let runtime = Arc::clone(&self.runtime);
        let node = Arc::clone(&self.node);
        let machine = Arc::clone(&self.machine);
        async move {
            sampler.disks.fill_containers(&node, &*runtime, &mut usage).await?;
            Ok(Usage { volumes: machine.volume_usage().await?, ..usage })
        }
    }

    /// Serves `/configz`: those settings of the agent that also exist in a `KubeletConfiguration`.
    pub(super) fn configz(&self) -> HttpResponse {
        let threshold = |threshold: Threshold| match threshold {
            Threshold::Bytes(bytes) => bytes.to_string(),
            Threshold::Percent(percent) => format!("{percent}%"),
        };
        let mut settings = json!({
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": {"anonymous": {"enabled": false}, "webhook": {"enabled": true}},
            "authorization": {"mode": "Webhook"},
            "readOnlyPort": 0,
            "rotateCertificates": true,
            "port": *self.kubelet_port.borrow(),
            "maxPods": self.node.capacity.pods,
            "imageMaximumGCAge": go_duration(self.node.max_unused_image_age.unwrap_or_default()),
            "allowedUnsafeSysctls": self.node.config.allowed_unsafe_sysctls,
            "evictionHard": {
                "memory.available": threshold(self.node.thresholds.memory),
                "nodefs.available": threshold(self.node.thresholds.disk),
                "nodefs.inodesFree": threshold(self.node.thresholds.inodes),
            },
        });
        let cluster = self.network.settings();
        settings["clusterDomain"] = cluster.domain.into();
        settings["clusterDNS"] = cluster.dns.iter().map(ToString::to_string).collect();
        if let Some(setup) = self.setup.get() {
            settings["shutdownGracePeriod"] =
                format!("{}s", setup.config.shutdown_grace_period).into();
            settings["systemReserved"] = json!({
                "cpu": format!("{}m", setup.parsed.reserved.cpu_milli),
                "memory": setup.parsed.reserved.memory_bytes.to_string(),
                "ephemeral-storage": setup.parsed.reserved.ephemeral_storage_bytes.to_string(),
            });
            settings["staticPodPath"] = setup.config.static_pod_dir().display().to_string().into();
        }
        respond(StatusCode::OK, JSON, json!({"kubeletconfig": settings}).to_string())
    }
}

/// Formats whole seconds as Go does, so that clients can compare the text with a kubelet's.
fn go_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match (seconds / 3600, seconds / 60 % 60, seconds % 60) {
        (0, 0, seconds) => format!("{seconds}s"),
        (0, minutes, seconds) => format!("{minutes}m{seconds}s"),
        (hours, minutes, seconds) => format!("{hours}h{minutes}m{seconds}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_formatted_as_in_go() {
        let formatted = [0, 150, 43_200].map(Duration::from_secs).map(go_duration);
        assert_eq!(formatted, ["0s", "2m30s", "12h0m0s"]);
    }
}
