//! Information about services for users: why one does not start, and at which addresses it is published.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_client::json::{items, text};
use kontiki_client::objects::ObjectClient;
use kontiki_client::pod_problems;
use serde_json::Value;

use super::names::PART_OF;

/// The number of attempts to read a Service's address, which it gets shortly after its creation.
const MAX_POLLS: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The problems of a service's pods that have been reported.
#[derive(Default)]
pub struct ReportedProblems(BTreeSet<String>);

impl ReportedProblems {
    /// Returns new problems, or none if the pods cannot be read.
    pub async fn new_problems(
        &mut self,
        objects: &ObjectClient,
        workload: &Value,
        namespace: &str,
    ) -> Vec<String> {
        let labels = &workload["metadata"]["labels"];
        let selector = ["app.kubernetes.io/name", PART_OF]
            .map(|label| format!("{label}%3D{}", text(&labels[label])))
            .join(",");
        let path = format!("/api/v1/namespaces/{namespace}/pods?labelSelector={selector}");
        let list = objects.get(&path).await.ok().flatten().unwrap_or_default();
        items(&list["items"])
            .iter()
            .filter(|pod| pod["metadata"]["deletionTimestamp"].is_null())
            .flat_map(|pod| pod_problems::describe(pod, &[]))
            .filter(|line| !line.ends_with(pod_problems::NOT_READY))
            .filter(|line| self.0.insert(line.clone()))
            .collect()
    }
}

/// `HOST:PORT` of each port that a Service publishes on the nodes.
pub async fn published(objects: &ObjectClient, service: &Value, namespace: &str) -> Vec<String> {
    let Ok(path) = objects.path_of(service, namespace) else {
        return Vec::new();
    };
    for _ in 0..MAX_POLLS {
        let found = objects.get(&path).await.ok().flatten().unwrap_or_default();
        let addresses = addresses(&found);
        if !addresses.is_empty() {
            return addresses;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Vec::new()
}

fn addresses(service: &Value) -> Vec<String> {
    let Some(ip) = service["status"]["loadBalancer"]["ingress"][0]["ip"].as_str() else {
        return Vec::new();
    };
    let host = if ip.contains(':') {
        format!("[{ip}]")
    } else {
        ip.to_owned()
    };
    let address = |port: &Value| format!("{host}:{}", port["port"]);
    items(&service["spec"]["ports"])
        .iter()
        .map(address)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::addresses;

    #[test]
    fn a_service_is_published_at_its_first_address() {
        let service = |ip: &str| {
            json!({"spec": {"ports": [{"port": 80}, {"port": 443}]},
                "status": {"loadBalancer": {"ingress": [{"ip": ip}]}}})
        };
        assert_eq!(
            addresses(&service("192.0.2.1")),
            ["192.0.2.1:80", "192.0.2.1:443"]
        );
        assert_eq!(addresses(&service("fd00::1"))[0], "[fd00::1]:80");
        assert!(addresses(&json!({"status": {}})).is_empty());
    }
}
