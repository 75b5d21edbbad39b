//! Reads what the target, the cluster that is imported into, already has.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use anyhow::{Context as _, Result};
use futures::{StreamExt as _, stream};

use crate::api::{Api, CONCURRENT_READS, Discovery};
use crate::object::{
    GATEWAY, GroupKind, Key, NAMESPACE, NETWORKING, Object, Resource, SERVICE, STORAGE,
    STORAGE_CLASS, VOLUME,
};
use crate::select::Selection;

/// The kinds that the plan and the checks look at, even if none of them is imported.
const CONSULTED: [GroupKind<'static>; 9] = [
    NAMESPACE,
    SERVICE,
    STORAGE_CLASS,
    VOLUME,
    ("", "Node"),
    ("node.k8s.io", "RuntimeClass"),
    (GATEWAY, "GatewayClass"),
    (NETWORKING, "IngressClass"),
    (STORAGE, "CSIDriver"),
];

#[derive(Default)]
pub struct Target {
    pub served: Vec<Rc<Resource>>,
    /// The API versions whose discovery failed, each with the error.
    pub unavailable: Vec<(String, anyhow::Error)>,
    pub objects: BTreeMap<Key, Object>,
}

impl Target {
    pub async fn read(api: &Api, discovery: Discovery, selection: &Selection<'_>) -> Result<Self> {
        let Discovery { resources: served, failures: unavailable } = discovery;
        // An object and its copy can only be compared in the same version.
        let imported: BTreeMap<GroupKind<'_>, &Rc<Resource>> =
            selection.objects.iter().map(|it| (it.kind(), &it.resource)).collect();
        let mut seen = BTreeSet::new();
        let mut resources = Vec::new();
        for resource in &served {
            let kind = resource.group_kind();
            let is_wanted =
                imported.get(&kind).map_or(CONSULTED.contains(&kind), |it| *it == resource);
            if is_wanted && seen.insert(kind) {
                resources.push(resource.clone());
            }
        }
        let mut lists = stream::iter(resources)
            .map(|resource| async move {
                let list = api.list(&resource, "").await;
                list.with_context(|| format!("cannot list {}", resource.plural))
            })
            .buffer_unordered(CONCURRENT_READS);
        let mut objects = BTreeMap::new();
        while let Some(list) = lists.next().await {
            objects.extend(list?.into_iter().map(|it| (it.key.clone(), it)));
        }
        Ok(Self { served, unavailable, objects })
    }

    pub fn all(&self, kind: GroupKind<'static>) -> impl Iterator<Item = &Object> {
        let from_first = self.objects.range(Key::new(kind, "", "")..);
        from_first.map(|(_, object)| object).take_while(move |it| it.kind() == kind)
    }

    /// Compares the UIDs of namespaces, because one cluster can have many addresses.
    pub fn is_same_cluster(&self, source: &[Object]) -> bool {
        source
            .iter()
            .filter(|it| it.kind() == NAMESPACE)
            .any(|it| self.objects.get(&it.key).is_some_and(|here| here.uid() == it.uid()))
    }
}
