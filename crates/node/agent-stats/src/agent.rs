//! The metrics that describe the agent itself, for `/metrics` and `/metrics/slis`. They are
//! computed on each scrape.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Pod, Volume};
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_agent_volumes::{csi, nfs};
use kontiki_apimachinery::pod::HasPhase as _;
use kontiki_apimachinery::version::{MINOR, VERSION};
use kontiki_base::exposition::Exposition;
use kontiki_base::procfs;
use kontiki_pki::Identity;
use kontiki_runtime::{Summary, labels};

/// The node's name and version, its client certificate, and the usage of the agent's process.
pub fn process(node: &NodeInfo, version: Option<&str>, identity: Option<&Identity>) -> String {
    let mut text = Exposition::default();
    let read = |path: &str| std::fs::read_to_string(path).ok();
    text.add(
        ["kubelet_node_name", "gauge", "Always 1. The label has the node's name."],
        [(format!("{{node={:?}}}", node.name), 1)],
    );
    text.add(
        [
            "kubelet_node_config_error",
            "gauge",
            "Always 0, because an invalid config stops the agent.",
        ],
        [("", 0)],
    );
    let build_info = |version: &str| {
        let full = format!("{VERSION}-kontiki.{version}");
        (format!("{{major=\"1\",minor=\"{MINOR}\",git_version={full:?}}}"), 1)
    };
    text.add(
        ["kubernetes_build_info", "gauge", "Always 1. The labels have the agent's version."],
        version.map(build_info),
    );
    let time_to_live = identity.and_then(|identity| {
        let tls = identity.tls();
        let expiry = kontiki_pki::expires_unix_s(std::str::from_utf8(&tls.cert_pem).ok()?).ok()?;
        Some(("", expiry - (node.now_ms() / 1000).cast_signed()))
    });
    let name = "kubelet_certificate_manager_client_ttl_seconds";
    text.add([name, "gauge", "Remaining lifetime of the node's client certificate."], time_to_live);
    text.add(
        ["process_cpu_seconds_total", "counter", "CPU time of the agent."],
        read("/proc/self/stat").and_then(|stat| Some(("", procfs::cpu_seconds(&stat)?))),
    );
    text.add(
        ["process_resident_memory_bytes", "gauge", "Resident memory of the agent."],
        read("/proc/self/status").and_then(|it| Some(("", procfs::size_bytes(&it, "VmRSS")?))),
    );
    text.add(
        [
            "go_goroutines",
            "gauge",
            "Number of the agent's async tasks, the equivalent of goroutines.",
        ],
        [("", tokio::runtime::Handle::current().metrics().num_alive_tasks())],
    );
    text.0
}

/// The numbers of pods, containers and volumes. `listed` has all containers and sandboxes.
pub fn workloads(cache: &ObjectCache, listed: &[Summary]) -> String {
    let is_sandbox =
        |it: &&Summary| it.labels.get(labels::CONTAINER).is_some_and(|name| name == labels::PAUSE);
    let (sandboxes, containers): (Vec<&Summary>, Vec<&Summary>) =
        listed.iter().partition(is_sandbox);
    let n_running = containers.iter().filter(|it| it.running).count();
    let mut text = Exposition::default();
    text.add(
        ["kubelet_running_pods", "gauge", "Pods that have a running sandbox."],
        [("", running_pods(&sandboxes).len())],
    );
    text.add(
        ["kubelet_running_containers", "gauge", "Containers of all types, by their state."],
        [
            ("{container_state=\"running\"}", n_running),
            ("{container_state=\"exited\"}", containers.len() - n_running),
        ],
    );
    // The volumes of a pod are mounted before its first container starts.
    let mounted = running_pods(&containers);
    let mut volumes: BTreeMap<String, usize> = BTreeMap::new();
    for (uid, pod) in cache.desired_pods().iter().filter(|(_, it)| !it.phase().is_terminal()) {
        for volume in pod.used_volumes() {
            let plugin = plugin_name(cache, pod, volume);
            for (state, is_counted) in [("desired", true), ("actual", mounted.contains(uid))] {
                let labels = format!(
                    "{{plugin_name=\"kubernetes.io/{plugin}\",state=\"{state}_state_of_world\"}}"
                );
                *volumes.entry(labels).or_default() += usize::from(is_counted);
            }
        }
    }
    text.add(["volume_manager_total_volumes", "gauge", "Volumes of the node's pods."], volumes);
    text.0
}

/// The uids of the pods that have a running container in `listed`.
fn running_pods<'a>(listed: &[&'a Summary]) -> BTreeSet<&'a String> {
    let running = listed.iter().copied().filter(|it| it.running);
    running.filter_map(|it| it.labels.get(labels::POD_UID)).collect()
}

fn plugin_name(cache: &ObjectCache, pod: &Pod, volume: &Volume) -> &'static str {
    let plugins = [
        (volume.config_map.is_some(), "configmap"),
        (volume.secret.is_some(), "secret"),
        (volume.projected.is_some(), "projected"),
        (volume.downward_api.is_some(), "downward-api"),
        (volume.empty_dir.is_some(), "empty-dir"),
        (volume.host_path.is_some(), "host-path"),
        (volume.image.is_some(), "image"),
        (csi::name(cache, pod, volume).is_some(), "csi"),
        (nfs::is_nfs(cache, pod, volume), "nfs"),
    ];
    plugins.into_iter().find(|(is_used, _)| *is_used).map_or("local-volume", |(_, name)| name)
}

/// The results of the checks of `/healthz`, whose only check is that the agent answers.
pub fn health_checks() -> String {
    health_check("ping", true)
}

/// The page that monitoring tools get in place of kube-proxy's metrics.
pub fn proxy_health_checks(serves_services: bool) -> String {
    health_check("services", serves_services)
}

fn health_check(name: &str, passes: bool) -> String {
    let labels = format!("{{name=\"{name}\",type=\"healthz\"}}");
    let mut text = Exposition::default();
    text.add(
        ["kubernetes_healthcheck", "gauge", "1 if a health check passes."],
        [(labels.as_str(), u8::from(passes))],
    );
    text.0
}

#[cfg(test)]
mod tests {
    use kontiki_agent_core::testing::change;
    use serde_json::json;

    use super::*;

    #[test]
    fn init_containers_and_their_volumes_are_counted() {
        let cache = ObjectCache::default();
        let pod = |uid: &str| {
            let init = json!({"name": "init", "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
            let pod = json!({
                "metadata": {"namespace": "a", "name": uid, "uid": uid},
                "spec": {"initContainers": [init], "containers": [{"name": "main"}],
                    "volumes": [{"name": "v", "emptyDir": {}}]},
            });
            change("pods", "a", uid, uid, &pod)
        };
        cache.apply(true, vec![pod("started"), pod("waiting")]);
        let listed =
            [(labels::PAUSE, false), (labels::PAUSE, true), ("init", false), ("init", true)];
        let listed = listed.map(|(name, running)| {
            let pairs = [(labels::POD_UID, "started"), (labels::CONTAINER, name)];
            let labels = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
            Summary { id: String::new(), labels, running }
        });
        let text = workloads(&cache, &listed);
        for line in [
            "kubelet_running_pods 1\n",
            "kubelet_running_containers{container_state=\"running\"} 1\n",
            "kubelet_running_containers{container_state=\"exited\"} 1\n",
            "empty-dir\",state=\"desired_state_of_world\"} 2\n",
            "empty-dir\",state=\"actual_state_of_world\"} 1\n",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
    }
}
