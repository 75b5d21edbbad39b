//! Runs the probes and lifecycle hooks that reach a pod over the network, and maintains the metrics
//! of `/metrics/probes`.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Container, HTTPGetAction, Probe};
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_base::metrics::PROBES;

use super::check::{connect, port, timeout};
use super::{Error, ProbeKind, ProbeTarget, grpc, http};

/// The result of one probe. A success may come with a warning.
pub type Outcome = Result<Option<String>, Error>;

pub trait Prober: Send + Sync {
    /// Runs an HTTP, TCP or gRPC probe once.
    fn probe<'a>(&'a self, target: &'a ProbeTarget, probe: &'a Probe) -> BoxFuture<'a, Outcome>;
    fn call_hook<'a>(
        &'a self,
        container: &'a Container,
        pod_ip: &'a str,
        action: &'a HTTPGetAction,
    ) -> BoxFuture<'a, Result<(), Error>>;
    /// Updates the metrics for a probe of any type.
    fn count_result(
        &self,
        target: &ProbeTarget,
        kind: ProbeKind,
        outcome: &Outcome,
        duration: Duration,
    );
    /// Removes the metrics of the pods that have left the node.
    fn forget_removed_pods(&self, cache: &ObjectCache);
}

pub struct NetworkProber;

impl Prober for NetworkProber {
    fn probe<'a>(&'a self, target: &'a ProbeTarget, probe: &'a Probe) -> BoxFuture<'a, Outcome> {
        let container = &target.container;
        let pod_ip = &target.pod_ip;
        Box::pin(async move {
            if let Some(action) = &probe.http_get {
                return http::probe(container, pod_ip, action, timeout(probe)).await;
            }
            if let Some(action) = &probe.tcp_socket {
                let host = action.host.as_deref().filter(|host| !host.is_empty());
                connect(host.unwrap_or(pod_ip), port(container, &action.port)?).await?;
            }
            if let Some(action) = &probe.grpc {
                let service = action.service.as_deref().unwrap_or("");
                grpc::probe(pod_ip, action.port as u16, service).await?;
            }
            Ok(None)
        })
    }

    fn call_hook<'a>(
        &'a self,
        container: &'a Container,
        pod_ip: &'a str,
        action: &'a HTTPGetAction,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(http::call(container, pod_ip, action))
    }

    fn count_result(
        &self,
        target: &ProbeTarget,
        kind: ProbeKind,
        outcome: &Outcome,
        duration: Duration,
    ) {
        let result = match outcome {
            Ok(_) => "successful",
            Err(error) if error.is_inconclusive() => "unknown",
            Err(_) => "failed",
        };
        let namespace = target.pod.namespace();
        let pod = target.pod.name();
        let uid = target.pod.uid();
        let container = target.container.name.as_str();
        let kind = format!("{kind:?}");
        PROBES.results.with_labels(&[namespace, pod, uid, container, kind.as_str(), result]).inc();
        if outcome.is_ok() {
            PROBES
                .duration
                .with_labels(&[namespace, pod, container, kind.as_str()])
                .observe(duration);
        }
    }

    fn forget_removed_pods(&self, cache: &ObjectCache) {
        let pods = cache.desired_pods();
        let names: BTreeSet<(&str, &str)> =
            pods.values().map(|it| (it.namespace(), it.name())).collect();
        PROBES.duration.retain(|labels| match labels {
            [(_, namespace), (_, pod), ..] => names.contains(&(namespace.as_str(), pod.as_str())),
            _ => false,
        });
        PROBES.results.retain(|labels| {
            labels.iter().any(|(name, uid)| *name == "pod_uid" && pods.contains_key(uid))
        });
    }
}
