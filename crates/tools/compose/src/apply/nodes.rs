//! Checks that the nodes support the annotations with which Compose projects pass options to them.
//! Older agents and stock kubelets would ignore those annotations.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use k8s_openapi::api::core::v1::Node;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::version::runs_stock_kubelet;
use kontiki_base::json::from_slice;
use kontiki_client::typed::{self, Decode as _};
use kontiki_cluster_images::api::{self, ImageList};
use kontiki_io::output;
use kontiki_pod_options::{ContainerOptions, LIFECYCLE_FEATURE};

use crate::cluster::Cluster;
use crate::names::NAME;
use crate::project::Project;
use crate::service::Service;

/// An agent supports the annotations if it reports at least this minor version of Kubernetes. The
/// check uses the version and not a label, because a label would stay when the agent is rolled
/// back.
const FIRST_MINOR: u32 = 37;

/// What `up` has found out about the nodes.
pub struct Nodes {
    pub exist: bool,
    /// Whether all schedulable nodes support [`LIFECYCLE_FEATURE`], which stops, starts and
    /// restarts single containers.
    pub have_lifecycle: bool,
    /// Whether all nodes are current agents on one machine with Docker, as in a local cluster.
    pub are_one_docker_host: bool,
}

/// The names of the nodes that lack [`LIFECYCLE_FEATURE`]. Empty if the user may not list nodes.
pub async fn without_lifecycle(cluster: &Cluster) -> Result<BTreeSet<String>> {
    let nodes = cluster.nodes().await?.map(Node::decode_items).transpose()?;
    Ok(names_without_lifecycle(nodes.or_empty()))
}

fn names_without_lifecycle(nodes: &[Node]) -> BTreeSet<String> {
    let has_feature = |node: &Node| {
        let mut features = node.status.iter().flat_map(|it| it.declared_features.or_empty());
        features.any(|it| it == LIFECYCLE_FEATURE)
    };
    nodes.iter().filter(|it| !has_feature(it)).map(|it| typed::name_of(it).to_owned()).collect()
}

impl Nodes {
    pub async fn read(cluster: &Cluster) -> Result<Self> {
        let Some(nodes) = cluster.nodes().await?.map(Node::decode_items).transpose()? else {
            return Ok(Self { exist: true, have_lifecycle: true, are_one_docker_host: false });
        };
        let unsupported = names_without_lifecycle(&nodes);
        let mut schedulable = nodes.iter().filter(|it| !typed::is_cordoned(it));
        Ok(Self {
            exist: !nodes.is_empty(),
            have_lifecycle: !schedulable.any(|it| unsupported.contains(typed::name_of(it))),
            are_one_docker_host: unsupported.is_empty()
                && !nodes.iter().any(has_containerd)
                && nodes.iter().map(boot_id).collect::<BTreeSet<_>>().len() == 1,
        })
    }
}

/// Whether all nodes have a current agent, for a user who may not list nodes. This asks the
/// cluster's image store, which only needs rights in the namespace. An agent that can store images
/// also has all features that Compose projects need.
async fn are_all_current(cluster: &Cluster) -> Result<bool> {
    let path = format!("{}/{}", api::PATH, cluster.namespace);
    let response = cluster.objects.send("GET", &path, None).await?;
    Ok(response.code == 200
        && from_slice::<ImageList>(&response.body).is_ok_and(|it| it.other_nodes == 0))
}

/// Fails if an older node would run a service wrongly, and otherwise warns about such nodes.
pub async fn check(cluster: &Cluster, project: &Project) -> Result<Nodes> {
    let Some(list) = cluster.nodes().await? else {
        if !are_all_current(cluster).await? {
            eprintln!(
                "note: you may not list nodes, so `up` cannot check that they are new enough for \
                 this project"
            );
        }
        return Nodes::read(cluster).await;
    };
    let nodes = Node::decode_items(list)?;
    check_options(&nodes, project)?;
    let unsupported = names_without_lifecycle(&nodes);
    let (older, current): (Vec<&Node>, Vec<&Node>) = nodes
        .iter()
        .filter(|it| !typed::is_cordoned(it))
        .partition(|it| unsupported.contains(typed::name_of(*it)));
    if !older.is_empty() {
        let names: Vec<&str> = older.iter().map(|it| typed::name_of(*it)).collect();
        output::warn(&format!(
            "some nodes have an older agent or a kubelet ({}). On those nodes, a service without \
             `restart` is restarted when it exits, a restart creates a new container with a new \
             address, and `stop` is refused.",
            names.join(", ")
        ));
    }
    if current.iter().any(|it| has_containerd(it)) {
        eprintln!(
            "note: unlike under Compose, a restart on containerd creates a new container. It has \
             neither the earlier log nor the files that were written outside of volumes."
        );
    }
    Nodes::read(cluster).await
}

fn boot_id(node: &Node) -> Option<&str> {
    Some(node.status.as_ref()?.node_info.as_ref()?.boot_id.as_str())
}

pub fn has_containerd(node: &Node) -> bool {
    let info = node.status.as_ref().and_then(|it| it.node_info.as_ref());
    info.is_some_and(|it| it.container_runtime_version.starts_with("containerd"))
}

fn check_options(nodes: &[Node], project: &Project) -> Result<()> {
    let Some((problem, advice)) = describe_unsupported(nodes) else {
        return Ok(());
    };
    for service in &project.services {
        if let Some(harm) = harm(service) {
            bail!("some nodes have {problem}, on which {} {harm}. {advice}", service.name);
        }
    }
    output::warn(&format!(
        "some nodes have {problem}. On those nodes, a service can only be reached under the name \
         of its Kubernetes Service, and new volumes stay empty. These settings have no effect \
         there: host-gateway, init, ulimits, devices, stop_signal and an image's HEALTHCHECK. \
         {advice}"
    ));
    Ok(())
}

/// The schedulable nodes that would ignore the annotations, and what to do about them.
fn describe_unsupported(nodes: &[Node]) -> Option<(String, &'static str)> {
    let names = |has_kubelet: bool| {
        nodes
            .iter()
            .filter(|it| !typed::is_cordoned(it) && !is_current(it))
            .filter(|it| runs_stock_kubelet(it) == has_kubelet)
            .map(typed::name_of)
            .collect::<Vec<_>>()
            .join(", ")
    };
    Some(match (names(false).as_str(), names(true).as_str()) {
        ("", "") => return None,
        (older, "") => {
            (format!("an older agent ({older})"), "Run `kontiki upgrade`, or cordon those nodes.")
        }
        ("", kubelets) => (format!("a kubelet ({kubelets})"), "Cordon those nodes."),
        (older, kubelets) => (
            format!("an older agent ({older}) or a kubelet ({kubelets})"),
            "Run `kontiki upgrade` for the agents, and cordon the nodes that have a kubelet.",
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
    let options = workload.pod_options().unwrap_or_default();
    let any = |has: fn(&ContainerOptions) -> bool| options.containers.values().any(has);
    if any(|it| it.user.is_some()) {
        Some("would run as its image's user")
    } else if any(|it| it.no_entrypoint) {
        Some("would run its image's entry point")
    } else if workload.name() != workload.label(NAME) {
        Some("would not be found by its name, and that name might resolve to another project")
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
    fn lifecycles_need_the_declared_feature() {
        let list = json!({"items": [
            {"metadata": {"name": "new"}, "status": {"declaredFeatures": ["A", LIFECYCLE_FEATURE]}},
            {"metadata": {"name": "old"}, "status": {"declaredFeatures": ["A"]}},
        ]});
        let nodes = Node::decode_items(&list).unwrap();
        assert_eq!(Vec::from_iter(names_without_lifecycle(&nodes)), ["old"]);
    }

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
