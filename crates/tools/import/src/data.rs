//! Copies the files of claims from the old cluster. [`plan`] decides where each claim can be read.
//! [`Copier`] then streams a tar archive from there to a helper pod in the target.

pub mod claims;
pub mod exec;
mod helper;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;

use anyhow::{Context as _, Result, bail, ensure};
use k8s_openapi::api::core::v1::PodSpec;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::pod::{HasPhase as _, PodPhase};
use kontiki_client::typed::running;
use serde_json::json;

use self::exec::PipeError;
pub use self::helper::HELPER_LABEL;
use self::helper::HelperPod;
use crate::Options;
use crate::api::Api;
use crate::apply::{FIELD_MANAGER, Outcome};
use crate::findings::{Findings, Topic};
use crate::object::{CLAIM, Key, NAMESPACE, Object, POD, Resource, container_statuses, containers};
use crate::plan::Item;
use crate::record::{Action, DATA_COPIED, SOURCE_UID};
use crate::source::Source;
use crate::view::{View, decode_part};

/// The maximum number of helper pods that run at once. Pods that run together spread over the
/// nodes, and so do their volumes. Replicas with anti-affinity need their volumes on different
/// nodes.
const MAX_HELPER_PODS: usize = 16;
const LOST_AND_FOUND: &str = "lost+found";
const POD_SECURITY_LEVEL: &str = "pod-security.kubernetes.io/enforce";

/// A directory of a running container at which a claim, or a part of it, is mounted.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Directory {
    pub pod: String,
    pub container: String,
    pub path: String,
    /// The directory's place in the volume; empty for its root.
    pub sub_path: String,
    /// The paths below the directory that are not the claim's files, such as other mounts.
    pub excluded: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Reader {
    Mounts(Vec<Directory>),
    HelperPod,
    /// No running pod mounts the claim, and helper pods are not allowed in the source.
    Missing,
}

pub struct ClaimCopy<'a> {
    pub claim: &'a Object,
    /// A pod, or else a workload, that uses the claim in the source.
    user: Option<&'a Object>,
    pub reader: Reader,
}

/// The claims whose files will be copied.
pub fn plan<'a>(
    source: &'a [Object],
    imported: &[Item<'a>],
    options: &Options,
    findings: &mut Findings,
) -> Result<Vec<ClaimCopy<'a>>> {
    let claims = || imported.iter().filter(|it| it.source.kind() == CLAIM);
    for name in &options.skip_data {
        ensure!(
            claims().any(|it| it.source.key.namespaced_name() == *name),
            "--skip-data: {name:?} is not the NAMESPACE/NAME of an imported claim"
        );
    }
    // Network volumes need no copy of their files, because both clusters use the same storage.
    let shared: BTreeSet<&str> = imported
        .iter()
        .map(|it| it.source)
        .filter(|it| is_network_volume(it))
        .map(|it| it.key.name.as_str())
        .collect();
    let restricted: BTreeSet<&str> = imported
        .iter()
        .map(|it| it.existing.unwrap_or(it.source))
        .filter(|it| it.kind() == NAMESPACE && it.label(POD_SECURITY_LEVEL) == Some("restricted"))
        .map(|it| it.key.name.as_str())
        .collect();
    // An earlier run may have created a claim, and then failed to fill it.
    let with_new_workloads: BTreeSet<&str> = imported
        .iter()
        .filter(|it| it.action == Action::Create && it.source.has_pods())
        .map(|it| it.source.key.namespace.as_str())
        .collect();
    let users = users_of_claims(source);
    let mut copies = Vec::new();
    for item in claims() {
        let claim = item.source;
        let key = &item.source.key;
        let View::Claim(decoded) = claim.view() else { continue };
        let Some(status) = &decoded.status else { continue };
        let spec = decoded.spec.clone().unwrap_or_default();
        let has_files =
            status.phase.or_empty() == "Bound" && !shared.contains(spec.volume_name.or_empty());
        let is_copied = item.existing.is_some_and(|it| it.annotation(DATA_COPIED).is_some());
        if !has_files || is_copied || options.skip_data.contains(&key.namespaced_name()) {
            continue;
        }
        let mut warn =
            |problem: &str, remedy: &str| findings.add(Topic::Volume, key, problem, remedy);
        if !options.copy_data {
            if item.action == Action::Create || with_new_workloads.contains(key.namespace.as_str())
            {
                warn(
                    "The claim's files are not copied.",
                    "To copy the files, add --copy-data now. Files can only be copied while the \
                     new claim is unused and empty.",
                );
            }
        } else if item.existing.is_some_and(|it| it.annotation(SOURCE_UID) != Some(claim.uid())) {
            warn(
                "The files are not copied, because the claim in this cluster was not created by \
                 the import.",
                "If you do not need the files of that claim, delete it, and import again.",
            );
        } else if spec.volume_mode.or_empty() == "Block" {
            warn(
                "The content of a block device is not copied.",
                "Use the application's own backup.",
            );
        } else {
            let users = users.get(key).map_or(&[][..], Vec::as_slice);
            let reader = choose_reader(&key.name, users, options.source_helper_pods)?;
            if reader == Reader::Missing {
                warn(
                    "No running pod mounts the claim, so its files cannot be read.",
                    "Add --source-helper-pods, or name the claim in --skip-data.",
                );
            } else if users.iter().any(|it| is_running(it)) {
                warn(
                    "The files are copied while a pod may write to them, which can corrupt the \
                     copy of a database.",
                    "Stop the writes first. Or scale the workload to zero in the old cluster, add \
                     --source-helper-pods, and scale the workload up in this cluster afterwards.",
                );
            }
            if let Reader::Mounts(directories) = &reader
                && directories.iter().all(|it| !it.sub_path.is_empty())
            {
                let paths = Vec::from_iter(directories.iter().map(|it| it.sub_path.as_str()));
                warn(
                    &format!(
                        "Only the subPaths that running pods mount are copied: {}.",
                        paths.join(", ")
                    ),
                    "Add --source-helper-pods now to copy all files. A later import cannot add \
                     the missing files.",
                );
            }
            if restricted.contains(key.namespace.as_str()) {
                warn(
                    "The namespace has the Pod Security level restricted, which refuses the pod \
                     that writes the files.",
                    &format!(
                        "Label the namespace with {POD_SECURITY_LEVEL}=baseline until the files \
                         are copied. With --source-helper-pods, do that in the old cluster too."
                    ),
                );
            }
            copies.push(ClaimCopy { claim, user: users.first().copied(), reader });
        }
    }
    Ok(copies)
}

/// Fails if the files of a claim cannot be read. Call this before anything is written: once a
/// workload has started on an empty claim, the files can no longer be copied.
pub fn require_readers(copies: &[ClaimCopy<'_>]) -> Result<()> {
    match copies.iter().find(|it| it.reader == Reader::Missing) {
        Some(copy) => bail!(
            "nothing was imported, because no running pod mounts the {}. Add \
             --source-helper-pods, or name the claim in --skip-data.",
            copy.claim.key
        ),
        None => Ok(()),
    }
}

/// Whether an object is a PersistentVolume whose storage is not on a node.
fn is_network_volume(object: &Object) -> bool {
    let View::Volume(volume) = object.view() else { return false };
    volume.spec.as_ref().is_none_or(|it| it.host_path.is_none() && it.local.is_none())
}

fn is_running(pod: &Object) -> bool {
    pod.kind() == POD && pod.json.phase() == PodPhase::Running
}

/// Helper pods, and pods and Jobs that have ended, do not count as users of their claims.
fn can_use_claims(object: &Object) -> bool {
    !object.is_finished() && object.label(HELPER_LABEL).is_none()
}

/// The pods and workloads that use each claim, running pods first.
fn users_of_claims(objects: &[Object]) -> BTreeMap<Key, Vec<&Object>> {
    let claims = Vec::from_iter(objects.iter().filter(|it| it.kind() == CLAIM).map(|it| &it.key));
    let mut users: BTreeMap<Key, Vec<&Object>> = BTreeMap::new();
    for object in objects.iter().filter(|it| can_use_claims(it)) {
        let View::Workload { pod, claim_templates } = object.view() else {
            continue;
        };
        let namespace = &object.key.namespace;
        let mut names = Vec::from_iter(mounted_claims(pod));
        for template in claim_templates {
            let name = template.metadata.as_ref().map_or("", |it| it.name.or_empty());
            let prefix = format!("{name}-{}-", object.key.name);
            let is_generated = |key: &&Key| {
                key.namespace == *namespace
                    && key.name.strip_prefix(&prefix).is_some_and(|it| it.parse::<u32>().is_ok())
            };
            names.extend(claims.iter().copied().filter(is_generated).map(|it| it.name.as_str()));
        }
        for name in names {
            users.entry(Key::new(CLAIM, namespace, name)).or_default().push(object);
        }
    }
    for list in users.values_mut() {
        list.sort_by_key(|it| !is_running(it));
    }
    users
}

fn mounted_claims(pod: &PodSpec) -> impl Iterator<Item = &str> {
    let claims = pod.volumes.or_empty().iter().filter_map(|it| it.persistent_volume_claim.as_ref());
    claims.map(|it| it.claim_name.as_str())
}

/// Decides where to read a claim. A helper pod is used if allowed. Otherwise, a mount of the whole
/// volume is preferred to the `subPath`s that running pods mount.
fn choose_reader(claim: &str, users: &[&Object], allows_helpers: bool) -> Result<Reader> {
    if allows_helpers {
        return Ok(Reader::HelperPod);
    }
    let mut found: Vec<Directory> = Vec::new();
    for pod in users.iter().filter(|it| is_running(it)) {
        let failed = || {
            format!(
                "cannot read the mounts of the {} (add --source-helper-pods to avoid this)",
                pod.key
            )
        };
        found.extend(directories(claim, pod).with_context(failed)?);
    }
    found.sort_by(|a, b| a.sub_path.cmp(&b.sub_path));
    let mut chosen: Vec<Directory> = Vec::new();
    for directory in found {
        let path = Path::new(&directory.sub_path);
        if !chosen.iter().any(|it| path.starts_with(&it.sub_path)) {
            chosen.push(directory);
        }
    }
    Ok(if chosen.is_empty() { Reader::Missing } else { Reader::Mounts(chosen) })
}

/// The mounts of a claim in the running containers of a pod.
fn directories(claim: &str, pod: &Object) -> Result<Vec<Directory>> {
    let (spec, status) = pod.decode_pod()?;
    let volumes: Vec<&str> = spec
        .volumes
        .or_empty()
        .iter()
        .filter(|it| it.persistent_volume_claim.as_ref().is_some_and(|it| it.claim_name == claim))
        .map(|it| it.name.as_str())
        .collect();
    let mut found = Vec::new();
    for container in containers(&spec) {
        if !container_statuses(&status).any(|it| it.name == container.name && running(it).is_some())
        {
            continue;
        }
        let mounts = container.volume_mounts.or_empty();
        for mount in mounts.iter().filter(|it| volumes.contains(&it.name.as_str())) {
            if !mount.sub_path_expr.or_empty().is_empty() {
                continue;
            }
            let prefix = format!("{}/", mount.mount_path.trim_end_matches('/'));
            let sub_path = Path::new(mount.sub_path.or_empty());
            let excluded = mounts.iter().filter_map(|nested| {
                let below = nested.mount_path.strip_prefix(&prefix)?.trim_end_matches('/');
                // A part of the claim that is mounted over itself hides nothing.
                let is_in_place = volumes.contains(&nested.name.as_str())
                    && sub_path.join(below) == Path::new(nested.sub_path.or_empty());
                (!below.is_empty() && !is_in_place).then_some(below)
            });
            found.push(Directory {
                pod: pod.key.name.clone(),
                container: container.name.clone(),
                path: mount.mount_path.clone(),
                sub_path: mount.sub_path.or_empty().to_owned(),
                excluded: excluded.chain([LOST_AND_FOUND]).map(str::to_owned).collect(),
            });
        }
    }
    Ok(found)
}

pub struct Copier<'a> {
    pub source: &'a Source,
    /// A client that can write to the source, if the user allows helper pods there.
    pub source_helpers: Option<Api>,
    pub target: &'a Api,
    pub image: &'a str,
    pub copies: &'a [ClaimCopy<'a>],
}

impl Copier<'_> {
    pub async fn run(&self, outcome: &mut Outcome) {
        // The claims of one pod get one helper, which puts their volumes on the same node.
        let mut groups: BTreeMap<(&Key, &str), Vec<&ClaimCopy<'_>>> = BTreeMap::new();
        let failed: BTreeSet<Key> = outcome.failures.iter().map(|(key, _)| key.clone()).collect();
        for copy in self.copies.iter().filter(|it| !failed.contains(&it.claim.key)) {
            let user = copy.user.unwrap_or(copy.claim);
            let ordinal = match user.kind() {
                ("apps", "StatefulSet") => {
                    copy.claim.key.name.rsplit('-').next().unwrap_or_default()
                }
                _ => "",
            };
            groups.entry((&user.key, ordinal)).or_default().push(copy);
        }
        let groups = Vec::from_iter(groups.into_values());
        for batch in groups.chunks(MAX_HELPER_PODS) {
            let results =
                futures::future::join_all(batch.iter().map(|it| self.copy_group(it))).await;
            for (key, result) in results.into_iter().flatten() {
                match result {
                    Ok(bytes) => outcome.copied.push((key, bytes)),
                    Err(error) => outcome
                        .failures
                        .push((key, format!("the claim's files were not copied: {error:#}"))),
                }
            }
        }
    }

    /// If the helper pod does not start, all claims of the group share that error.
    async fn copy_group(
        &self,
        group: &[&ClaimCopy<'_>],
    ) -> Vec<(Key, Result<u64, Rc<anyhow::Error>>)> {
        let claims = Vec::from_iter(group.iter().map(|it| &it.claim.key));
        let helper = HelperPod::new(self.target, &claims);
        let placement = group[0].user.and_then(Object::pod_spec);
        let mut started = self.require_unused(&claims).await;
        if started.is_ok() {
            started = helper.start_writer(self.image, placement).await;
        }
        let started = started.map_err(Rc::new);
        let mut results = Vec::new();
        for (index, copy) in group.iter().enumerate() {
            let result = match &started {
                Ok(()) => self.copy(copy, &helper, index).await.map_err(Rc::new),
                Err(error) => Err(error.clone()),
            };
            results.push((copy.claim.key.clone(), result));
        }
        helper.remove().await;
        results
    }

    async fn require_unused(&self, claims: &[&Key]) -> Result<()> {
        let resource = Rc::new(Resource {
            api_version: "v1".to_owned(),
            kind: "Pod".to_owned(),
            plural: "pods".to_owned(),
            is_namespaced: true,
        });
        let pods = self.target.list(&resource, &claims[0].namespace).await?;
        let is_wanted = |name: &str| claims.iter().any(|it| it.name == name);
        for pod in pods.iter().filter(|it| can_use_claims(it)) {
            ensure!(
                !mounted_claims(&decode_part(pod.spec())?).any(is_wanted),
                "the pod {} already uses the claim in this cluster. Delete the workload and the \
                 claim in this cluster, or name the claim in --skip-data.",
                pod.key.name
            );
        }
        Ok(())
    }

    /// Copies the files of one claim, and returns the size of the archives.
    async fn copy(
        &self,
        copy: &ClaimCopy<'_>,
        writer: &HelperPod<'_>,
        index: usize,
    ) -> Result<u64> {
        let key = &copy.claim.key;
        let mut bytes = 0;
        if writer.prepare(index).await? {
            eprintln!("Copying the files of {}", key.namespaced_name());
            bytes = match (&copy.reader, &self.source_helpers) {
                (Reader::Mounts(directories), _) => {
                    self.transfer(key, directories, writer, index).await?
                }
                (Reader::HelperPod, Some(api)) => {
                    let reader = HelperPod::new(api, &[key]);
                    let result = match reader.start_reader(self.image, copy.user).await {
                        Ok(directory) => self.transfer(key, &[directory], writer, index).await,
                        Err(error) => Err(error.context("in the old cluster")),
                    };
                    reader.remove().await;
                    result?
                }
                _ => bail!("no running pod mounts the claim"),
            };
        }
        writer.commit(index).await?;
        let patch = json!({"metadata": {"annotations": {DATA_COPIED: "true"}}});
        self.target
            .send("PATCH", &(copy.claim.path() + FIELD_MANAGER), Some(&patch))
            .await?
            .check()?;
        Ok(bytes)
    }

    async fn transfer(
        &self,
        claim: &Key,
        directories: &[Directory],
        writer: &HelperPod<'_>,
        index: usize,
    ) -> Result<u64> {
        let mut bytes = 0;
        for directory in directories {
            let failed = || {
                format!(
                    "cannot read {} in the old cluster's pod {} (add --source-helper-pods if the \
                     pod lacks sh or tar, or cannot read all files)",
                    directory.path, directory.pod
                )
            };
            let archive =
                self.source.archive(&claim.namespace, directory).await.with_context(failed)?;
            let extractor = writer.extract(index, directory).await?;
            bytes += exec::pipe(archive, extractor).await.map_err(|error| match error {
                PipeError::Source(error) => error.context(failed()),
                PipeError::Destination(error) => error.context("cannot write the files"),
                PipeError::Unread => anyhow::anyhow!("the helper pod stopped reading the archive"),
            })?;
        }
        Ok(bytes)
    }
}
