//! Names the claims of anonymous volumes. `up -V` renews a volume by giving it a claim with the
//! next generation number. As under Compose, the previous claim is not deleted, so a rollback can
//! return to it.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::Meta;
use serde_json::{Value, json};

use super::{CLAIM, Request};
use crate::cluster::Existing;
use crate::fields::set_annotation;
use crate::names::{kind_of, name_of, unique_name};
use crate::project::Project;
use crate::shared;

/// The annotation that marks the claim of an anonymous volume. `down` deletes such claims.
const ANONYMOUS: &str = "kontiki.io/compose-anonymous";

pub fn is_anonymous(claim: &Value) -> bool {
    Meta::new(claim).annotation(ANONYMOUS).is_some()
}

pub fn claim(mut metadata: ObjectMeta) -> PersistentVolumeClaim {
    set_annotation(&mut metadata, ANONYMOUS, "true");
    shared::claim(metadata, None)
}

/// The name of the claim for a path of a service. If the volume has several generations, this is
/// the newest claim that a workload mounts, or else the newest claim.
pub fn claim_name(existing: &Existing, service: &str, path: &str) -> String {
    let base = base_name(existing, service, path);
    let is_used = |name: &str| existing.workloads.iter().any(|it| it.mounted(CLAIM).contains(name));
    let current =
        generations(existing, &base).max_by_key(|(number, name)| (is_used(name), *number));
    current.map_or_else(|| base.clone(), |(_, name)| name.to_owned())
}

fn base_name(existing: &Existing, service: &str, path: &str) -> String {
    unique_name(&format!("{}/{service}{path}", existing.label))
}

/// The existing claims of a volume, each with its generation number.
fn generations<'a>(existing: &'a Existing, base: &str) -> impl Iterator<Item = (u32, &'a str)> {
    let names = existing.own.iter().filter(|it| kind_of(it) == CLAIM).map(name_of);
    names.filter_map(move |name| match name.strip_prefix(base)? {
        "" => Some((0, name)),
        suffix => Some((suffix.strip_prefix('-')?.parse().ok()?, name)),
    })
}

/// Implements `up -V`: gives new claims to the anonymous volumes that the requested services own.
pub fn renew(project: &mut Project, existing: &Existing, request: &Request<'_>) {
    let mut successors = BTreeMap::new();
    for service in project.services.iter().filter(|it| request.renews(it)) {
        for container in service.workload.containers() {
            let owner = &service.record.services[&container.name];
            for mount in container.volume_mounts.or_empty() {
                let base = base_name(existing, owner, &mount.mount_path);
                if let Some((newest, _)) = generations(existing, &base).max() {
                    let current = claim_name(existing, owner, &mount.mount_path);
                    successors.insert(current, format!("{base}-{}", newest.saturating_add(1)));
                }
            }
        }
    }
    for service in &mut project.services {
        let volumes = service.workload.pod_spec_mut().volumes.iter_mut().flatten();
        for source in volumes.filter_map(|it| it.persistent_volume_claim.as_mut()) {
            if let Some(name) = successors.get(&source.claim_name) {
                source.claim_name.clone_from(name);
            }
        }
    }
    for object in project.shared.iter_mut().filter(|it| kind_of(it) == CLAIM) {
        if let Some(name) = successors.get(name_of(object)) {
            *object = json!(claim(project.storage.metadata(name)));
        }
    }
}
