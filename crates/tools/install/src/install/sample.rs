//! `kontiki install server --sample`: runs the sample web server, whose image is part of this
//! binary, on the new node.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Node, Service};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_base::retry::{Policy, poll_until};
use kontiki_client::api::ApiClient;
use kontiki_client::config::ClientConfig;
use kontiki_client::typed::service_ports;
use kontiki_config::AgentConfig;
use kontiki_local_engine::images::upload;
use kontiki_runtime::images::{SAMPLE_REPOSITORY, archive_stream, build_sample};
use serde_json::{Value, json};

use crate::access;
use crate::machine::RoleConfig as _;

const NAME: &str = "sample";
const VERSION: &str = "v1";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const SERVICES: &str = "/api/v1/namespaces/default/services";
const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
/// The path of the sample's Ingress. The Ingress has no host, so that its URL needs no DNS. The
/// path is not `/`, because the Ingress would then get all requests that match no other Ingress.
const INGRESS_PATH: &str = "/sample";
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Creates a Deployment, a Service and an Ingress unless they exist, waits until a pod is ready,
/// and returns the URLs of the node port and, if the node serves Ingresses, of the Ingress.
pub async fn deploy(
    admin: &ClientConfig,
    config: &AgentConfig,
    timeout: Duration,
) -> Result<Vec<String>> {
    let client = ApiClient::new(admin)?;
    let loaded = upload(&client, &config.name(), archive_stream(build_sample(VERSION))).await;
    loaded.context("failed to load the sample's image")?;
    let node: Node = access::get(&client, &format!("/api/v1/nodes/{}", config.name())).await?;
    let objects = [(DEPLOYMENTS, deployment(&node)), (SERVICES, service()), (INGRESSES, ingress())];
    for (path, object) in objects {
        let response = access::send(&client, "POST", path, &object).await?;
        response.check_created().context("failed to create the sample")?;
    }
    let path = format!("{DEPLOYMENTS}/{NAME}");
    let is_ready = |it: Deployment| it.status.and_then(|status| status.ready_replicas) > Some(0);
    let check = || async {
        let deployment = access::get::<Deployment>(&client, &path).await;
        anyhow::Ok(deployment.is_ok_and(is_ready).then_some(()))
    };
    if poll_until(Policy::within(timeout, POLL_INTERVAL), check).await?.is_none() {
        bail!(
            "the sample is not ready after {} s. `kontiki explain deployment/{NAME}` says why.",
            timeout.as_secs()
        );
    }
    let service: Service = access::get(&client, &format!("{SERVICES}/{NAME}")).await?;
    let mut addresses = node.status.iter().flat_map(|it| it.addresses.or_empty());
    let address = addresses.find(|it| it.type_ == "InternalIP");
    let address = &address.context("the node has no address")?.address;
    let port = service_ports(&service).first().and_then(|it| it.node_port).unwrap_or(0);
    let mut urls = vec![format!("http://{address}:{port}")];
    urls.extend(ingress_url(config, address));
    Ok(urls)
}

fn ingress_url(config: &AgentConfig, address: &str) -> Option<String> {
    match (config.ingress_http_port, config.ingress_https_port) {
        (0, _) | (_, 0) => None,
        (80, _) => Some(format!("http://{address}{INGRESS_PATH}")),
        (port, _) => Some(format!("http://{address}:{port}{INGRESS_PATH}")),
    }
}

fn deployment(node: &Node) -> Value {
    const HOSTNAME: &str = "kubernetes.io/hostname";
    let hostname = node.metadata.labels.as_ref().and_then(|it| it.get(HOSTNAME));
    let container = json!({
        "name": "web",
        "image": format!("{SAMPLE_REPOSITORY}:{VERSION}"),
        "ports": [{"name": "http", "containerPort": 8080}],
        "env": [{"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
        "readinessProbe": {"httpGet": {"path": "/healthz", "port": "http"}, "periodSeconds": 1},
    });
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": NAME, "labels": {"app": NAME}},
        "spec": {
            "selector": {"matchLabels": {"app": NAME}},
            "template": {
                "metadata": {"labels": {"app": NAME}},
                // No other node has the image.
                "spec": {"nodeSelector": {HOSTNAME: hostname}, "containers": [container]},
            },
        },
    })
}

fn service() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": NAME, "labels": {"app": NAME}},
        "spec": {"type": "NodePort", "selector": {"app": NAME}, "ports": [{"name": "http", "port": 80, "targetPort": "http"}]},
    })
}

fn ingress() -> Value {
    let backend = json!({"service": {"name": NAME, "port": {"number": 80}}});
    let path = json!({"path": INGRESS_PATH, "pathType": "Prefix", "backend": backend});
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"name": NAME, "labels": {"app": NAME}},
        "spec": {"ingressClassName": "kontiki", "rules": [{"http": {"paths": [path]}}]},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_of_the_ingress_follows_the_ports_of_the_node() {
        let url = |ingress_http_port, ingress_https_port| {
            let config =
                AgentConfig { ingress_http_port, ingress_https_port, ..AgentConfig::default() };
            ingress_url(&config, "10.0.0.1")
        };
        assert_eq!(url(80, 443).unwrap(), "http://10.0.0.1/sample");
        assert_eq!(url(8080, 443).unwrap(), "http://10.0.0.1:8080/sample");
        assert_eq!((url(0, 443), url(80, 0)), (None, None));
    }
}
