//! Gives a `ReadWriteOncePod` volume to one pod at a time. The scheduler enforces this too, but a
//! pod that sets `nodeName` bypasses the scheduler.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::pod::PodExt as _;
use parking_lot::Mutex;

use crate::{Error, claims};

#[derive(Default)]
pub(crate) struct ExclusiveVolumes(Mutex<State>);

#[derive(Default)]
struct State {
    /// The uid of the pod that uses each PersistentVolume.
    holders: BTreeMap<String, String>,
    /// The uids of this node's pods that have ended. Their status in the cache may still say that
    /// they run.
    ended: BTreeSet<String>,
}

impl ExclusiveVolumes {
    /// Reserves the claim's volume for a pod if it is `ReadWriteOncePod`. Fails if another pod
    /// holds the volume.
    pub(crate) fn acquire(&self, cache: &ObjectCache, pod: &Pod, claim: &str) -> Result<(), Error> {
        // If the volume cannot be found, the step that mounts it reports the cause.
        let Ok(volume) = claims::volume(cache, pod, claim) else {
            return Ok(());
        };
        let mut modes = volume.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
        if !modes.any(|mode| mode == "ReadWriteOncePod") {
            return Ok(());
        }
        let name = volume.metadata.name.unwrap_or_default();
        let assigned = cache.pods();
        let mut state = self.0.lock();
        if state.ended.contains(pod.uid()) {
            return Ok(());
        }
        let is_taken = match state.holders.get(&name) {
            Some(holder) => holder != pod.uid(),
            // After a restart of the agent, a pod that was running keeps its volume.
            None => {
                let has_it = |other: &Pod| {
                    is_running(other)
                        && !state.ended.contains(other.uid())
                        && other.namespace() == pod.namespace()
                        && uses_claim(other, claim)
                };
                let mut others = assigned.values().filter(|other| other.uid() != pod.uid());
                !is_running(pod) && others.any(|other| has_it(other))
            }
        };
        if is_taken {
            return Err(Error::ExclusiveVolumeInUse);
        }
        state.holders.insert(name, pod.uid().to_owned());
        Ok(())
    }

    /// Frees the volumes of a pod whose containers will not run again.
    pub(crate) fn release(&self, cache: &ObjectCache, pod_uid: &str) {
        let assigned = cache.pods();
        let mut state = self.0.lock();
        state.holders.retain(|_, holder| holder != pod_uid);
        state.ended.insert(pod_uid.to_owned());
        state.ended.retain(|uid| assigned.contains_key(uid));
    }
}

fn is_running(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Running"))
}

fn uses_claim(pod: &Pod, claim: &str) -> bool {
    pod.used_volumes().into_iter().any(|volume| claims::name(pod, volume).as_deref() == Some(claim))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{agent_in, change};

    /// Assigns two pods that share a claim: `first` in the given phase, and `second`. Returns the
    /// results of these steps:
    ///
    /// 1. `second` asks for the volume.
    /// 2. `first` asks.
    /// 3. `second` asks again.
    /// 4. `second` asks after `first` has ended.
    fn grants(access_mode: &str, first_phase: &str) -> [bool; 4] {
        let cache = agent_in(None).cache;
        let pod = |name: &str, phase: &str| {
            let container =
                json!({"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
            let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "data"}});
            let pod = json!({"metadata": {"name": name, "namespace": "ns", "uid": name},
                "spec": {"containers": [container], "volumes": [volume]}, "status": {"phase": phase}});
            change("pods", "ns", name, name, &pod)
        };
        let reference = json!({"name": "data", "namespace": "ns", "uid": "c"});
        let claim = json!({"metadata": reference, "spec": {"volumeName": "pv"}});
        let volume = json!({"metadata": {"name": "pv"},
            "spec": {"accessModes": [access_mode], "claimRef": reference}});
        let objects = vec![
            change("persistentvolumeclaims", "ns", "data", "c", &claim),
            change("persistentvolumes", "", "pv", "v", &volume),
            pod("first", first_phase),
            pod("second", "Pending"),
        ];
        cache.apply(true, objects);
        let volumes = ExclusiveVolumes::default();
        let asks = |uid: &str| match volumes.acquire(&cache, &cache.pods()[uid], "data") {
            Ok(()) => true,
            Err(Error::ExclusiveVolumeInUse) => false,
            Err(other) => panic!("{other}"),
        };
        let [early, first, late] = ["second", "first", "second"].map(asks);
        volumes.release(&cache, "first");
        [early, first, late, asks("second")]
    }

    #[test]
    fn exclusive_volume_belongs_to_one_pod_until_it_ends() {
        assert_eq!(grants("ReadWriteOncePod", "Pending"), [true, false, true, true]);
        assert_eq!(grants("ReadWriteOncePod", "Running"), [false, true, false, true]);
        assert_eq!(grants("ReadWriteOnce", "Running"), [true; 4]);
    }
}
