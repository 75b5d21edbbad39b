//! Chooses the devices of a pod's containers, and asks their plugins how to provide them.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};
use kontiki_agent_core::kubelet_plugin::call;
use kontiki_agent_core::pod::{PodExt as _, entries, is_sidecar};
use kontiki_apimachinery::pod::requests::units;

use super::messages::{
    self, AllocateResponse, ContainerEdits, ContainerPreference, DeviceIds, IdsByContainer,
    PreferredAllocationRequest,
};
use super::record::{self, Allocation};
use super::{DevicePlugins, Error, Plugin};

/// The timeout of `GetPreferredAllocation` and `Allocate`. Other pods that need devices wait
/// meanwhile.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The devices of one resource while they are distributed among the containers of a pod.
struct Pool<'a> {
    resource: &'a str,
    plugin: Plugin,
    /// Healthy devices that no pod holds.
    free: BTreeSet<String>,
    /// Devices of the pod's init containers, which have ended before the next container starts.
    reusable: BTreeSet<String>,
}

impl DevicePlugins {
    /// Allocates the devices of all containers of a pod, or none. Does nothing if the pod has its
    /// devices already.
    pub async fn allocate(&self, pod: &Pod) -> Result<(), Error> {
        let names = self.requested(pod);
        if names.is_empty() || record::read_pod(&self.node, pod.uid()).is_some() {
            return Ok(());
        }
        let _guard = self.allocating.lock().await;
        let mut in_use = record::in_use(&self.node);
        // All pools are created first, so that no plugin is called while the pod waits for another
        // plugin.
        let pools = names.iter().map(|name| {
            let in_use = in_use.remove(*name).unwrap_or_default();
            self.pool(pod, name, &in_use)
        });
        let pools: Vec<Pool> = pools.collect::<Result<_, _>>()?;
        let mut allocations = Vec::new();
        for mut pool in pools {
            for (container, ends_early) in containers(pod) {
                allocations.extend(pool.allocate(container, ends_early).await?);
            }
        }
        Ok(record::write_pod(&self.node, pod.uid(), allocations)?)
    }

    /// The resources of plugins that a pod needs. Extended resources that were added to the node by
    /// hand have no plugin.
    fn requested<'a>(&self, pod: &'a Pod) -> BTreeSet<&'a str> {
        let resources = self.resources.lock();
        containers(pod)
            .flat_map(|(container, _)| limits(container))
            .filter(|(name, count)| *count > 0 && resources.contains_key(*name))
            .map(|(name, _)| name)
            .collect()
    }

    fn pool<'a>(
        &self,
        pod: &Pod,
        name: &'a str,
        in_use: &BTreeSet<String>,
    ) -> Result<Pool<'a>, Error> {
        let resources = self.resources.lock();
        let resource = resources.get(name).filter(|it| !it.is_expired());
        let Some(resource) = resource else {
            let counts = containers(pod).map(|(container, _)| count(container, name));
            return Err(unavailable(name, counts.max().unwrap_or(0), 0));
        };
        let plugin = resource.plugin.clone();
        Ok(Pool {
            resource: name,
            plugin: plugin.ok_or_else(|| Error::NotRegistered(name.to_owned()))?,
            free: resource.healthy.difference(in_use).cloned().collect(),
            reusable: BTreeSet::new(),
        })
    }
}

impl Pool<'_> {
    async fn allocate(
        &mut self,
        container: &Container,
        ends_early: bool,
    ) -> Result<Option<Allocation>, Error> {
        let size = count(container, self.resource);
        if size == 0 {
            return Ok(None);
        }
        let mut ids: Vec<String> = self.reusable.iter().take(size).cloned().collect();
        if size - ids.len() > self.free.len() {
            return Err(unavailable(self.resource, size - ids.len(), self.free.len()));
        }
        if ids.len() < size {
            // A preference is only advice: it may be too short or too long, or name devices that
            // are not free.
            let mut preferred = self.preferred(&ids, size).await?.into_iter();
            while ids.len() < size {
                let next = preferred.find_map(|id| self.free.take(&id));
                ids.extend(next.or_else(|| self.free.pop_first()));
            }
        }
        if ends_early {
            self.reusable.extend(ids.iter().cloned());
        } else {
            ids.iter().for_each(|id| drop(self.reusable.take(id)));
        }
        Ok(Some(Allocation {
            container: container.name.clone(),
            resource: self.resource.to_owned(),
            needs_pre_start: self.plugin.options.pre_start_required,
            edits: self.edits(ids.clone()).await?,
            ids,
        }))
    }

    async fn preferred(&self, must_include: &[String], size: usize) -> Result<Vec<String>, Error> {
        if !self.plugin.options.get_preferred_allocation_available {
            return Ok(Vec::new());
        }
        let containers = vec![ContainerPreference {
            available: must_include.iter().chain(&self.free).cloned().collect(),
            must_include: must_include.to_vec(),
            size: i32::try_from(size).unwrap_or(i32::MAX),
        }];
        let request = PreferredAllocationRequest { containers };
        let response: IdsByContainer =
            self.call(messages::GET_PREFERRED_ALLOCATION, request).await?;
        let first = response.containers.into_iter().next();
        Ok(first.unwrap_or_default().ids)
    }

    async fn edits(&self, ids: Vec<String>) -> Result<ContainerEdits, Error> {
        let containers = vec![DeviceIds { ids }];
        let response: AllocateResponse =
            self.call(messages::ALLOCATE, IdsByContainer { containers }).await?;
        let first = response.containers.into_iter().next();
        first.ok_or_else(|| Error::NoResponse(self.resource.to_owned()))
    }

    async fn call<Q, A>(&self, path: &'static str, request: Q) -> Result<A, Error>
    where
        Q: prost::Message + Default + 'static,
        A: prost::Message + Default + 'static,
    {
        let response = call(self.plugin.channel.clone(), path, request);
        let response = tokio::time::timeout(CALL_TIMEOUT, response).await;
        let method = path.rsplit('/').next().unwrap_or(path);
        Ok(response.map_err(|_| Error::Timeout(method, self.resource.to_owned()))??)
    }
}

fn unavailable(resource: &str, requested: usize, available: usize) -> Error {
    Error::Unavailable { resource: resource.to_owned(), requested, available }
}

/// The containers of a pod in start order, each with whether it exits before the next container
/// starts.
fn containers(pod: &Pod) -> impl Iterator<Item = (&Container, bool)> {
    let inits = pod.init_containers().iter().map(|it| (it, !is_sidecar(it)));
    inits.chain(pod.spec().containers.iter().map(|it| (it, false)))
}

/// A container's limits, which equal its requests for extended resources.
fn limits(container: &Container) -> impl Iterator<Item = (&str, usize)> {
    let limits = container.resources.as_ref().and_then(|it| it.limits.as_ref());
    let count = |amount| usize::try_from(units(amount)).unwrap_or(usize::MAX);
    entries(limits).map(move |(name, amount)| (name.as_str(), count(amount)))
}

fn count(container: &Container, resource: &str) -> usize {
    limits(container).find(|(name, _)| *name == resource).map_or(0, |(_, count)| count)
}
