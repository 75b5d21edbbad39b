//! Checks that the nodes know the annotations of Compose projects. Older agents, and kubelets,
//! would ignore them.

use anyhow::{Result, bail};
use k8s_openapi::api::core::v1::Node;
use kontiki_apimachinery::version::is_stock_kubelet;
use kontiki_client::json::text;
use kontiki_client::typed::{self, Decode as _};
use kontiki_io::output;
use kontiki_runtime::compose::{ContainerOptions, POD_ANNOTATION, PodOptions};

use crate::cluster::Cluster;
use crate::names::{NAME, label_of, name_of};
use crate::project::Project;
use crate::service::Service;

/// Agents that report at least this minor version of Kubernetes support the annotations. Unlike a
/// label, the version is reverted by a rollback.
const FIRST_MINOR: u32 = 37;

/// Fails if an older node would run a service wrongly, and otherwise warns about such nodes.
/// Returns whether there are any nodes.
pub async fn check(cluster: &Cluster, project: &Project) -> Result<bool> {
    let response = cluster.objects.send("GET", "/api/v1/nodes", None).await?;
    if response.code == 403 {
        eprintln!(
            "note: you may not list nodes, so it was not checked that they are new enough for this project"
        );
        return Ok(true);
    }
    let nodes = Node::decode_items(&response.json()?)?;
    let Some((problem, advice)) = describe_unsupported(&nodes) else {
        return Ok(!nodes.is_empty());
    };
    for service in &project.services {
        if let Some(harm) = harm(service) {
            bail!("some nodes have {problem}, on which {} {harm}; {advice}", service.name);
        }
    }
    output::warn(&format!(
        "some nodes have {problem}. There, services only resolve by the names of their Services, new volumes stay \
         empty, and host-gateway, init, ulimits, devices, stop_signal and an image's HEALTHCHECK have no effect; {advice}"
    ));
    Ok(true)
}

/// The schedulable nodes that would ignore the annotations, and what to do about them.
fn describe_unsupported(nodes: &[Node]) -> Option<(String, &'static str)> {
    let names = |has_kubelet: bool| {
        nodes
            .iter()
            .filter(|it| !typed::is_cordoned(it) && !is_current(it))
            .filter(|it| is_stock_kubelet(version_of(it)) == has_kubelet)
            .map(typed::name_of)
            .collect::<Vec<_>>()
            .join(", ")
    };
    Some(match (names(false).as_str(), names(true).as_str()) {
        ("", "") => return None,
        (older, "") => {
            (format!("an older agent ({older})"), "run `kontiki upgrade`, or cordon them")
        }
        ("", kubelets) => (format!("a kubelet ({kubelets})"), "cordon them"),
        (older, kubelets) => (
            format!("an older agent ({older}) or a kubelet ({kubelets})"),
            "run `kontiki upgrade` for the agents, and cordon the kubelets' nodes",
        ),
    })
}

fn version_of(node: &Node) -> &str {
    let info = node.status.as_ref().and_then(|it| it.node_info.as_ref());
    info.map_or("", |it| it.kubelet_version.as_str())
}

fn is_current(node: &Node) -> bool {
    let version = version_of(node);
    let minor = version.split('.').nth(1).and_then(|it| it.parse().ok());
    version.contains("-kontiki") && minor >= Some(FIRST_MINOR)
}

/// How an older node would silently run the service wrongly, if it would.
fn harm(service: &Service) -> Option<&'static str> {
    let workload = &service.workload;
    let options = text(&workload["spec"]["template"]["metadata"]["annotations"][POD_ANNOTATION]);
    let options: PodOptions = serde_json::from_str(options).unwrap_or_default();
    let any = |has: fn(&ContainerOptions) -> bool| options.containers.values().any(has);
    if any(|it| it.user.is_some()) {
        Some("would run as its image's user")
    } else if any(|it| it.no_entrypoint) {
        Some("would run its image's entry point")
    } else if name_of(workload) != label_of(workload, NAME) {
        Some("would not be found by its name, which may lead to another project")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::converted;

    #[test]
    fn upgrade_is_advised_only_for_agents() {
        let advises_upgrade = |version: &str| {
            let status = json!({"nodeInfo": {"kubeletVersion": version}});
            let node = Node::decode(&json!({"metadata": {"name": "n"}, "status": status})).unwrap();
            describe_unsupported(&[node]).map(|(_, advice)| advice.contains("upgrade"))
        };
        assert_eq!(advises_upgrade("v1.35.0-kontiki.0.2.0"), Some(true));
        assert_eq!(advises_upgrade("v1.37.0"), Some(false));
        assert_eq!(advises_upgrade("v1.37.0-kontiki.0.3.0"), None);
    }

    #[test]
    fn older_nodes_and_their_harm_are_recognized() {
        for (version, expected) in
            [("v1.37.0-kontiki.0.3.0", true), ("v1.35.0-kontiki.0.2.0", false), ("v1.38.1", false)]
        {
            let node = json!({"status": {"nodeInfo": {"kubeletVersion": version}}});
            assert_eq!(is_current(&Node::decode(&node).unwrap()), expected, "{version}");
        }
        let (project, _) =
            converted("services: {a: {image: a, user: '7'}, b: {image: a, user: www}}");
        let harmed: Vec<bool> = project.services.iter().map(|it| harm(it).is_some()).collect();
        assert_eq!(harmed, [false, true]);
    }
}
