//! Copies an image to every node under its original name. Pulled images reach the nodes this way.
//! So do built images, if the cluster cannot store uploaded images.

use anyhow::{Result, ensure};
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Node;
use kontiki_apimachinery::version::runs_stock_kubelet;
use kontiki_base::status::Reason;
use kontiki_client::api::ApiClient;
use kontiki_client::error::reason_of;
use kontiki_client::typed::{self, Decode as _};
use kontiki_local_engine::images::{self, LocalImage};

/// Copies a local image to the nodes. Fails if the copy to a node fails and [`needs_copy`] is true
/// for that node, because the node would start an older image of the same name.
pub(super) async fn to_nodes(client: &ApiClient, nodes: &[String], image: &str) -> Result<()> {
    let local = LocalImage::find(image).await?;
    let results: Vec<Result<String>> =
        images::copy_to_nodes(client, nodes, image, Some(&local)).collect().await;
    if results.iter().any(Result::is_err) {
        // A copy can take minutes, so the state of the nodes is read after it.
        let current = Node::decode_items(&client.get("/api/v1/nodes").await?.json()?)?;
        check_copies(nodes, results, &current)?;
    }
    Ok(())
}

/// Fails if a copy to a node that needs it has failed, and prints a note for other failed copies.
/// `results` are in the order of `names`.
fn check_copies(names: &[String], results: Vec<Result<String>>, nodes: &[Node]) -> Result<()> {
    let mut causes = Vec::new();
    for (name, result) in names.iter().zip(results) {
        let Err(error) = result else { continue };
        let is_needed =
            nodes.iter().any(|it| typed::name_of(it) == name.as_str() && needs_copy(it));
        // A forbidden copy is not an error. A user who may not load images relies on a registry, or
        // on nodes that share the local engine.
        if is_needed && reason_of(&error) != Reason::Forbidden {
            causes.push(format!("{error:#}"));
        } else {
            eprintln!("note: {error:#}");
        }
    }
    ensure!(causes.is_empty(), "{}", causes.join("; "));
    Ok(())
}

/// Whether a node must receive the image. A node that is not ready need not, because it gets no
/// pods. A stock kubelet need not either, because it only gets images from registries.
fn needs_copy(node: &Node) -> bool {
    typed::is_node_ready(node) && !runs_stock_kubelet(node)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn failed_copy_is_an_error_only_for_a_ready_agent() {
        let node = |name: &str, ready: &str, version: &str| {
            let status = json!({
                "conditions": [{"type": "Ready", "status": ready}],
                "nodeInfo": {"kubeletVersion": version},
            });
            Node::decode(&json!({"metadata": {"name": name}, "status": status})).unwrap()
        };
        let agent = "v1.37.0-kontiki.0.3.0";
        let nodes = [
            node("ready", "True", agent),
            node("away", "Unknown", agent),
            node("kubelet", "True", "v1.37.0"),
        ];
        let fail_on = |name: &str| {
            let results = vec![Ok(String::new()), Err(anyhow::anyhow!("disk full").context("web"))];
            check_copies(&["ready".to_owned(), name.to_owned()], results, &nodes)
        };
        assert_eq!(fail_on("ready").unwrap_err().to_string(), "web: disk full");
        for name in ["away", "kubelet", "deleted"] {
            assert!(fail_on(name).is_ok(), "{name}");
        }
        let forbidden = kontiki_client::error::with_reason(Reason::Forbidden, "no").context("web");
        assert!(check_copies(&["ready".to_owned()], vec![Err(forbidden)], &nodes).is_ok());
    }
}
