//! Finds where an earlier `up` put the files of a bind mount. This ensures that an edit of the
//! Compose file never replaces the files of a service with an empty directory.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use k8s_openapi::api::core::v1::VolumeMount;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::Meta;

use super::{Bind, DataRoot, Resolver, SOURCE};
use crate::storage::{CLAIM, pins};
use crate::workload::Workload;

impl Resolver<'_> {
    /// Finds the existing claim that holds the files of `bind`. Returns the source for which the
    /// claim was created, and the path of the files within the claim.
    pub(super) fn claim_of(&self, bind: &Bind) -> Option<(String, PathBuf)> {
        let has_claim = |key: &str| self.names.existing.has(CLAIM, &self.object_name(key));
        let mut ancestors = bind.ancestors();
        // A source that already has its own path on a node does not use the claim of a parent
        // directory.
        if self.own_path(bind).is_some() {
            ancestors.truncate(1);
        }
        ancestors.into_iter().find(|(key, _)| has_claim(key))
    }

    /// Like [`Self::own_path`], but also considers the parent directories of the source. If a
    /// parent has a recorded path on a node, returns the matching path below it.
    pub(super) fn earlier_path(&self, bind: &Bind) -> Option<PathBuf> {
        let recorded = |(key, rest): (String, PathBuf)| {
            Some(pins::recorded_path(self.names.existing, &key)?.join(rest))
        };
        self.own_path(bind).or_else(|| bind.ancestors().into_iter().find_map(recorded))
    }

    /// The path on a node that holds the files of this source. It is taken from the record that
    /// outlasts `down`, or else from the service's current mounts. For a current mount, only the
    /// end of the path has to match, because the service may have been started from another
    /// checkout.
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

    /// Returns the name of the source under which `path` and its nodes are recorded. That is either
    /// the source of `bind`, or one of its parent directories.
    pub(super) fn recorded_source(&self, bind: &Bind, path: &Path) -> String {
        let has_path = |(key, rest): &(String, PathBuf)| {
            pins::recorded_path(self.names.existing, key).is_some_and(|it| it.join(rest) == path)
        };
        bind.ancestors().into_iter().find(has_path).map_or_else(|| bind.name(), |(key, _)| key)
    }

    /// The bind mounts below `outer` that an earlier `up` may have made. Earlier versions did not
    /// record the sources, so these are also guessed from the targets of the service's current
    /// mounts.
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

    /// Fails if `root` is new, and would hide the data of a bind mount that is no longer in the
    /// Compose file.
    pub(super) fn check_replaces_nothing(&self, root: &DataRoot<'_>) -> Result<()> {
        let earlier = self.earlier_binds_within(root.bind);
        earlier.iter().try_for_each(|it| self.check_has_files_of(root, it))
    }

    /// Fails if `root` is new and contains `bind`, whose files are already stored in another place.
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
            "{outer} would lack the files of {inner}, which are in {place}. Bind {inner} instead \
             of {outer}, or choose a source that does not contain it."
        )
    }
}

impl Bind {
    /// Lists the directories that an earlier `up` may have mounted to hold this source's files. The
    /// source itself comes first. If it is empty, its parent directories follow, nearest first.
    /// Each entry also has the relative path from that directory to the source.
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
