//! Finds where an earlier `up` has put the files of a bind mount, so that an edit of the Compose
//! file never gives a service an empty directory in their place.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use k8s_openapi::api::core::v1::VolumeMount;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::Meta;

use super::{Bind, DataRoot, Resolver, SOURCE};
use crate::storage::{CLAIM, pins};
use crate::workload::Workload;

impl Resolver<'_> {
    /// The source whose claim has this one's files already, and their path in it.
    pub(super) fn claim_of(&self, bind: &Bind) -> Option<(String, PathBuf)> {
        let has_claim = |key: &str| self.names.existing.has(CLAIM, &self.object_name(key));
        let mut ancestors = bind.ancestors();
        // A path of a node may be left within a claim.
        if self.own_path(bind).is_some() {
            ancestors.truncate(1);
        }
        ancestors.into_iter().find(|(key, _)| has_claim(key))
    }

    /// Like [`Self::own_path`], but also within the recorded path of a directory around the source.
    pub(super) fn earlier_path(&self, bind: &Bind) -> Option<PathBuf> {
        let recorded = |(key, rest): (String, PathBuf)| {
            Some(pins::recorded_path(self.names.existing, &key)?.join(rest))
        };
        self.own_path(bind).or_else(|| bind.ancestors().into_iter().find_map(recorded))
    }

    /// The path of a node at which the service has, or had until `down`, the files of this source.
    /// It may have been started from another checkout.
    fn own_path(&self, bind: &Bind) -> Option<PathBuf> {
        let existing = self.names.existing;
        let name = bind.name();
        if let Some(path) = pins::recorded_path(existing, &name) {
            return Some(path);
        }
        let end =
            PathBuf::from_iter(name.split('/').filter(|it| !["", ".", "..", "~"].contains(it)));
        self.current_mounts(&bind.service).find_map(|(workload, mount)| {
            let volumes = workload.pod_spec()?.volumes.or_empty();
            let path = &volumes.iter().find(|it| it.name == mount.name)?.host_path.as_ref()?.path;
            Some(PathBuf::from(path))
                .filter(|it| mount.mount_path == bind.target && it.ends_with(&end))
        })
    }

    /// The mounts that a service has in the cluster.
    fn current_mounts(&self, service: &str) -> impl Iterator<Item = (&Workload, &VolumeMount)> {
        let name = self.names.services.get(service);
        self.names.existing.workloads.iter().flat_map(move |workload| {
            let containers = workload.containers().iter().filter(move |it| Some(&it.name) == name);
            containers.flat_map(|it| it.volume_mounts.or_empty()).map(move |it| (workload, it))
        })
    }

    /// The source whose record names the nodes of `path`: this one, or a directory around it.
    pub(super) fn recorded_source(&self, bind: &Bind, path: &Path) -> String {
        let has_path = |(key, rest): &(String, PathBuf)| {
            pins::recorded_path(self.names.existing, key).is_some_and(|it| it.join(rest) == path)
        };
        bind.ancestors().into_iter().find(has_path).map_or_else(|| bind.name(), |(key, _)| key)
    }

    /// The mounts within a source that an earlier `up` may have made. Earlier versions did not
    /// record their sources, which are guessed from the service's targets.
    fn earlier_binds_within(&self, outer: &Bind) -> Vec<Bind> {
        let Some(key) = outer.key.as_deref().map(|it| it.trim_end_matches('/')) else {
            return Vec::new();
        };
        let recorded = self.names.existing.own.iter().filter_map(|it| {
            Meta::new(it).annotation(SOURCE)?.strip_prefix(key)?.strip_prefix('/')
        });
        let mounted = self.current_mounts(&outer.service).filter_map(|(_, mount)| {
            mount.mount_path.strip_prefix(&outer.target)?.strip_prefix('/')
        });
        let within = |rest: &str| Bind {
            service: outer.service.clone(),
            source: outer.source.join(rest),
            target: format!("{}/{rest}", outer.target),
            key: Some(format!("{key}/{rest}")),
            is_empty: false,
            ..*outer
        };
        recorded.chain(mounted).filter(|it| !it.is_empty()).map(within).collect()
    }

    /// Fails if `root` is new, and contains a source that has left the file, but whose files are
    /// in another place.
    pub(super) fn check_replaces_nothing(&self, root: &DataRoot<'_>) -> Result<()> {
        let earlier = self.earlier_binds_within(root.bind);
        earlier.iter().try_for_each(|it| self.check_has_files_of(root, it))
    }

    /// Fails if `root` is new, and contains a source whose files are in another place already.
    pub(super) fn check_has_files_of(&self, root: &DataRoot<'_>, bind: &Bind) -> Result<()> {
        let is_new = self.claim_of(root.bind).is_none() && self.earlier_path(root.bind).is_none();
        if !is_new || bind.key.is_none() || bind.source == root.bind.source {
            return Ok(());
        }
        let rest = bind.source.strip_prefix(&root.bind.source)?;
        let next_path = root.node_path.as_ref().map(|it| it.join(rest));
        let place = match (self.claim_of(bind), self.earlier_path(bind)) {
            (Some((key, _)), _) => format!("the PersistentVolumeClaim {}", self.object_name(&key)),
            (None, Some(path)) if next_path.as_ref() != Some(&path) => {
                format!("{} on a node", path.display())
            }
            _ => return Ok(()),
        };
        let outer = root.bind.name();
        let inner = bind.name();
        bail!(
            "{outer} would lack the files of {inner}, which are in {place}; bind {inner} instead of {outer}, or choose a source that does not contain it"
        )
    }
}

impl Bind {
    /// The source and, if it is empty, its parent directories, the nearest first. Each comes with
    /// the relative path from it to the source. An earlier `up` may have bound any of them.
    fn ancestors(&self) -> Vec<(String, PathBuf)> {
        let Some(key) = &self.key else { return Vec::new() };
        let mut ancestors = vec![(key.clone(), PathBuf::new())];
        if self.is_empty {
            ancestors.extend(key.rmatch_indices('/').map(|(idx, _)| {
                let outer = if &key[..idx] == "." { "./" } else { &key[..idx] };
                (outer.to_owned(), PathBuf::from(&key[idx + 1..]))
            }));
        }
        ancestors
    }
}
