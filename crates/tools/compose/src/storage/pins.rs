//! Pins a service to a node if the service keeps data in a directory of that node.
//!
//! A ConfigMap records the path and the nodes that have it. Like a named volume, the record
//! outlasts `down`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use k8s_openapi::api::core::v1::{ConfigMap, Node, NodeSelectorRequirement, NodeSelectorTerm};
use kontiki_actions::undo::marks::NODE_PATH;
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::pod::node_name;
use kontiki_apimachinery::scheduling::node_terms_match;
use kontiki_client::json::text;
use kontiki_client::typed::{self, Decode as _};
use serde_json::{Value, json};

use super::binds::SOURCE;
use crate::cluster::{Cluster, Existing};
use crate::deploy;
use crate::fields::set_annotation;
use crate::names::{NAME, kind_of, name_of, unique_name};
use crate::project::Project;
use crate::service::Service;
use crate::workload::{Kind, Workload};

const PATH_KEY: &str = "path";
const NODES_KEY: &str = "nodes";
const NAMED_NODES_KEY: &str = "named-nodes";

/// A path at which services keep data on nodes.
#[derive(Debug)]
pub struct NodePath {
    /// The source of the bind mount, in a form that is the same in every checkout, such as
    /// `./data`.
    source: String,
    record_name: String,
    path: PathBuf,
    /// The nodes that have the data. Empty until they are known.
    nodes: BTreeSet<String>,
    /// For each service, the node that was last named in its `node.hostname ==` constraint. This is
    /// remembered because the service's files stay on that node after the constraint is removed.
    named_nodes: BTreeMap<String, String>,
}

impl NodePath {
    /// Reads the nodes from the record of the source `recorded_as`.
    pub fn new(existing: &Existing, source: String, recorded_as: &str, path: PathBuf) -> Self {
        let nodes = stored(existing, recorded_as, NODES_KEY).unwrap_or_default().split_whitespace();
        let named = stored(existing, recorded_as, NAMED_NODES_KEY).unwrap_or_default();
        Self {
            record_name: record_name(existing, &source),
            source,
            path,
            nodes: nodes.map(str::to_owned).collect(),
            named_nodes: serde_json::from_str(named).unwrap_or_default(),
        }
    }

    fn nodes_of(&self, service: &Service) -> BTreeSet<String> {
        let named = self.named_nodes.get(&service.name);
        named.map_or_else(|| self.nodes.clone(), |it| [it.clone()].into())
    }

    fn is_mounted_by(&self, workload: &Workload) -> bool {
        workload.host_paths().any(|it| Path::new(it).starts_with(&self.path))
    }

    /// Whether the workload has to be pinned to the nodes of this path. A DaemonSet needs no pin,
    /// because it has data on each node. A service whose constraint names a node needs no pin
    /// either. A service with only a label constraint does need a pin, because several nodes may
    /// have that label.
    fn needs_pin(&self, workload: &Workload) -> bool {
        self.is_mounted_by(workload)
            && !matches!(workload.kind, Kind::DaemonSet(..))
            && named_node(workload).is_none()
    }

    /// Fails if the constraints of a service exclude the nodes that have its data. `running` lists
    /// the nodes of the service's current pods. If the pods run on a node that the record does not
    /// list, the record is corrected. Earlier versions could move pods to satisfy a label
    /// constraint without updating the record.
    pub(super) fn check_constraints(
        &mut self,
        service: &Service,
        nodes: &[Node],
        running: &BTreeSet<String>,
    ) -> Result<()> {
        let terms = [NodeSelectorTerm {
            match_expressions: constraints(&service.workload),
            match_fields: None,
        }];
        let allows = |name: &String| {
            nodes.iter().any(|it| typed::name_of(it) == name && satisfies(it, &terms))
        };
        if let [node] = Vec::from_iter(running)[..]
            && !self.nodes_of(service).contains(node)
        {
            self.named_nodes.insert(service.name.clone(), node.clone());
        }
        let recorded = Vec::from_iter(self.nodes_of(service));
        ensure!(
            recorded.is_empty() || recorded.iter().any(allows),
            "services.{}.deploy.placement.constraints: the constraints exclude {}, which has the \
             service's data in {}. To move the service, copy the files, and name the new node \
             with `node.hostname == NODE`.",
            service.name,
            recorded.join(" and "),
            self.path.display()
        );
        Ok(())
    }
}

pub fn is_record(object: &Value) -> bool {
    Meta::new(object).annotation(NODE_PATH).is_some()
}

pub fn recorded_path(existing: &Existing, source: &str) -> Option<PathBuf> {
    stored(existing, source, PATH_KEY).map(PathBuf::from)
}

fn record_name(existing: &Existing, source: &str) -> String {
    unique_name(&format!("{}/node/{source}", existing.label))
}

fn stored<'a>(existing: &'a Existing, source: &str, key: &str) -> Option<&'a str> {
    let name = record_name(existing, source);
    let found = existing.own.iter().find(|it| kind_of(it) == "ConfigMap" && name_of(it) == name)?;
    Some(text(&found["data"][key]))
}

fn required_terms(workload: &Workload) -> &[NodeSelectorTerm] {
    deploy::required_terms(workload.pod_spec().and_then(|it| it.affinity.as_ref()))
}

fn named_node(workload: &Workload) -> Option<&String> {
    deploy::named_node(required_terms(workload))
}

/// The placement constraints from the Compose file, without the requirement that [`pin`] adds.
fn constraints(workload: &Workload) -> Option<Vec<NodeSelectorRequirement>> {
    required_terms(workload).first()?.match_expressions.clone()
}

fn satisfies(node: &Node, terms: &[NodeSelectorTerm]) -> bool {
    let labels = node.metadata.labels.clone().unwrap_or_default();
    terms.is_empty() || node_terms_match(terms, &labels, typed::name_of(node))
}

/// Restricts each service to the nodes that are known to have all of its paths.
pub fn apply(project: &mut Project) {
    for service in &mut project.services {
        let paths = project.storage.node_paths.iter().filter(|it| it.needs_pin(&service.workload));
        let known = paths.map(|it| it.nodes_of(service)).filter(|it| !it.is_empty());
        match known.reduce(|left, right| &left & &right) {
            None => {}
            Some(nodes) if nodes.is_empty() => project.missing.push(format!(
                "services.{}.volumes: the paths of this service are on different nodes. Move the \
                 files to one node, and name that node in `deploy.placement.constraints`.",
                service.name
            )),
            Some(nodes) => pin(&mut service.workload, &nodes),
        }
    }
}

fn pin(workload: &mut Workload, nodes: &BTreeSet<String>) {
    let constraints = constraints(workload);
    // A field requirement can only have one value, so each node needs its own term.
    let terms = nodes.iter().map(|node| NodeSelectorTerm {
        match_expressions: constraints.clone(),
        match_fields: Some(vec![NodeSelectorRequirement {
            key: "metadata.name".to_owned(),
            operator: "In".to_owned(),
            values: Some(vec![node.clone()]),
        }]),
    });
    let affinity = workload.pod_spec_mut().affinity.get_or_insert_default();
    let affinity = affinity.node_affinity.get_or_insert_default();
    let required = &mut affinity.required_during_scheduling_ignored_during_execution;
    required.get_or_insert_default().node_selector_terms = terms.collect();
}

/// Finds and records the nodes that have the paths of the selected services. Fails if the node of a
/// service's data is unknown.
pub async fn prepare(cluster: &Cluster, project: &mut Project) -> Result<()> {
    let mut paths = std::mem::take(&mut project.storage.node_paths);
    for path in &mut paths {
        let is_used = project.services.iter().any(|it| path.is_mounted_by(&it.workload));
        if is_used && path.nodes.is_empty() {
            path.nodes = find_nodes(cluster, project, path).await?;
        }
        for service in &project.services {
            if path.needs_pin(&service.workload)
                && constraints(&service.workload).is_some()
                && let Some(list) = cluster.nodes().await?
            {
                let is_own = |it: &Workload| it.label(NAME) == service.workload.label(NAME);
                let running = nodes_of_pods(cluster, path, is_own).await?;
                path.check_constraints(service, &Node::decode_items(list)?, &running)?;
            }
        }
    }
    project.storage.node_paths = paths;
    record(project)
}

pub(super) fn record(project: &mut Project) -> Result<()> {
    for path in &mut project.storage.node_paths {
        for Service { name, workload, .. } in &project.services {
            if path.is_mounted_by(workload)
                && let Some(node) = named_node(workload)
            {
                path.named_nodes.insert(name.clone(), node.clone());
            }
        }
    }
    let joined = |nodes: BTreeSet<String>| Vec::from_iter(nodes).join(" ");
    for path in &project.storage.node_paths {
        let shown = path.path.display().to_string();
        for service in project.services.iter().filter(|it| path.needs_pin(&it.workload)) {
            let name = &service.name;
            let nodes = joined(path.nodes_of(service));
            if nodes.is_empty() {
                bail!(
                    "services.{name}.volumes: {shown} would be empty whenever the service moves \
                     to another node. Use a named volume, or name its node with `deploy: \
                     {{placement: {{constraints: [node.hostname == NODE]}}}}`. If the service \
                     only reads the path, add `:ro`."
                );
            }
            eprintln!("note: {name} only runs on {nodes}, because its data is in {shown} there");
        }
        if project.services.iter().any(|it| path.is_mounted_by(&it.workload)) {
            let mut metadata = project.storage.metadata(&path.record_name);
            set_annotation(&mut metadata, NODE_PATH, "true");
            set_annotation(&mut metadata, SOURCE, &path.source);
            let entries = [
                (PATH_KEY, shown),
                (NODES_KEY, joined(path.nodes.clone())),
                (NAMED_NODES_KEY, json!(path.named_nodes).to_string()),
            ];
            let data = Some(entries.map(|(key, value)| (key.to_owned(), value)).into());
            project.shared.push(json!(ConfigMap { metadata, data, ..Default::default() }));
        }
    }
    apply(project);
    project.check_missing()
}

/// Returns the nodes whose pods mount the path now. If no pod mounts it, and the services that use
/// the path can run on exactly one node, returns that node.
async fn find_nodes(
    cluster: &Cluster,
    project: &Project,
    path: &NodePath,
) -> Result<BTreeSet<String>> {
    let mut nodes = nodes_of_pods(cluster, path, |_| true).await?;
    if nodes.is_empty()
        && let Some(list) = cluster.nodes().await?
    {
        nodes.extend(only_node(&Node::decode_items(list)?, project, path));
    }
    Ok(nodes)
}

async fn nodes_of_pods(
    cluster: &Cluster,
    path: &NodePath,
    is_selected: impl Fn(&Workload) -> bool,
) -> Result<BTreeSet<String>> {
    let mut nodes = BTreeSet::new();
    for workload in &cluster.existing.workloads {
        if path.is_mounted_by(workload) && is_selected(workload) {
            let pods = cluster.pods(workload).await?;
            nodes.extend(pods.iter().filter_map(node_name).map(str::to_owned));
        }
    }
    Ok(nodes)
}

pub(super) fn only_node(nodes: &[Node], project: &Project, path: &NodePath) -> Option<String> {
    let suits = |node: &&Node| {
        let mut users = project.services.iter().filter(|it| path.needs_pin(&it.workload));
        users.all(|it| satisfies(node, required_terms(&it.workload)))
    };
    let [only] = Vec::from_iter(nodes.iter().filter(suits))[..] else { return None };
    Some(typed::name_of(only).to_owned())
}

#[cfg(test)]
impl NodePath {
    pub fn set_node(&mut self, node: &str) {
        self.nodes = [node.to_owned()].into();
    }
}
