//! Which EndpointSlices of a large Service are already right. A reconcile leaves these settled
//! slices and their pods out, so the change of one pod costs as much as one slice.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kontiki_apimachinery::field_path::OrEmpty;
use kontiki_state::Revision;

use super::{MAX_PER_SLICE, endpoint, families, hints, labels, owned_slices};
use crate::framework::prelude::*;
use crate::framework::summary::{Expiry, Summary};
use crate::network::endpoint_pod::EndpointPod;
use crate::network::service_endpoints::{Port, ports_on, read_pod};

/// A slice that only lists desired endpoints, as they should be.
pub struct Settled {
    pub object: Arc<Object>,
    ports: Vec<Port>,
    pods: Vec<Arc<str>>,
}

/// The pods and settled slices of one address family.
#[derive(Default)]
struct Family {
    /// The pods that are in no settled slice.
    unplaced: BTreeSet<Arc<str>>,
    /// The settled slice of each other pod.
    slice_of: BTreeMap<Arc<str>, Arc<str>>,
    settled: BTreeMap<Arc<str>, Settled>,
}

impl Family {
    fn settle(&mut self, slice: Settled) {
        let name = Arc::clone(&slice.object.key.name);
        for pod in &slice.pods {
            self.unplaced.remove(pod);
            self.slice_of.insert(Arc::clone(pod), Arc::clone(&name));
        }
        self.settled.insert(name, slice);
    }

    fn unsettle(&mut self, slice: &str) {
        for pod in self.settled.remove(slice).into_iter().flat_map(|slice| slice.pods) {
            self.slice_of.remove(&pod);
            self.unplaced.insert(pod);
        }
    }
}

pub struct Placement {
    service: Stored<Service>,
    pods: BTreeMap<Arc<str>, EndpointPod>,
    /// IPv4 and IPv6.
    families: [Family; 2],
}

impl Placement {
    pub fn has_pods(&self) -> bool {
        !self.pods.is_empty()
    }

    pub fn is_settled(&self, slice: &Object) -> bool {
        self.families.iter().any(|family| family.settled.contains_key(&slice.key.name))
    }

    pub fn has_settled(&self, v6: bool) -> bool {
        !self.families[usize::from(v6)].settled.is_empty()
    }

    /// The pods with an address of this family that are in no settled slice.
    pub fn unplaced(&self, v6: bool) -> impl Iterator<Item = &EndpointPod> {
        self.families[usize::from(v6)].unplaced.iter().map(|name| &self.pods[name])
    }

    pub fn pods_in(&self, slice: &Settled) -> impl Iterator<Item = &EndpointPod> {
        slice.pods.iter().map(|name| &self.pods[name])
    }

    /// The fullest settled slices with these ports that have room for `n_endpoints` more together.
    /// Returns all that have room if those are not enough.
    pub fn slices_with_room(&self, v6: bool, ports: &[Port], n_endpoints: usize) -> Vec<&Settled> {
        let settled = self.families[usize::from(v6)].settled.values();
        let mut slices: Vec<&Settled> =
            settled.filter(|it| it.pods.len() < MAX_PER_SLICE && it.ports == ports).collect();
        slices.sort_by_key(|slice| Reverse(slice.pods.len()));
        let mut room = 0;
        slices.retain(|slice| {
            let is_needed = room < n_endpoints;
            room += MAX_PER_SLICE - slice.pods.len();
            is_needed
        });
        slices
    }

    /// Settles a slice if it is right.
    fn try_settle(&mut self, view: &View<'_>, object: Arc<Object>) -> Option<()> {
        let slice = typed::<EndpointSlice>(object).ok()?;
        if !families(&self.service).contains(&slice.address_type)
            || slice.metadata.labels.as_ref() != Some(&labels(&self.service))
        {
            return None;
        }
        let v6 = slice.address_type == "IPv6";
        let family = &mut self.families[usize::from(v6)];
        let ports = Port::of_slice(&slice);
        let mut pods = BTreeSet::new();
        for listed in slice.endpoints.or_empty() {
            let name = family.unplaced.get(listed.target_ref.as_ref()?.name.as_deref()?)?;
            let pod = &self.pods[name];
            let mut desired = endpoint(view, &self.service, pod, pod.ip(v6)?);
            hints::set(view, &self.service, &mut [&mut desired]);
            let is_right = *listed == desired && ports_on(&self.service, pod) == ports;
            if !is_right || !pods.insert(Arc::clone(name)) {
                return None;
            }
        }
        if !pods.is_empty() {
            family.settle(Settled { object: slice.object, ports, pods: Vec::from_iter(pods) });
        }
        Some(())
    }
}

impl Summary for Placement {
    type Inputs = Stored<Service>;

    fn new(service: Stored<Service>) -> Self {
        Self { service, pods: BTreeMap::new(), families: Default::default() }
    }

    fn insert(&mut self, view: &View<'_>, object: Arc<Object>) -> Result<Expiry, Error> {
        let name = Arc::clone(&object.key.name);
        if let Some(pod) = read_pod(view, object) {
            for (family, v6) in self.families.iter_mut().zip([false, true]) {
                if pod.ip(v6).is_some() {
                    family.unplaced.insert(Arc::clone(&name));
                }
            }
            self.pods.insert(name, pod);
        }
        Ok(None)
    }

    fn remove(&mut self, name: &str) {
        self.pods.remove(name);
        for family in &mut self.families {
            if let Some(slice) = family.slice_of.get(name).cloned() {
                family.unsettle(&slice);
            }
            family.unplaced.remove(name);
        }
    }

    fn finish(&mut self, view: &View<'_>) {
        // Proportional hints depend on all endpoints, so no slice can be judged alone.
        let can_settle = self.pods.len() > MAX_PER_SLICE && !hints::is_proportional(&self.service);
        // The reconcile reads the slices again, and reports an error.
        let slices = can_settle.then(|| owned_slices(view, &self.service).ok()).flatten();
        let slices = slices.unwrap_or_default();
        let revisions: BTreeMap<&Arc<str>, Revision> =
            slices.iter().map(|slice| (&slice.key.name, slice.revision)).collect();
        for family in &mut self.families {
            let settled = family.settled.values().map(|slice| &slice.object);
            let changed =
                settled.filter(|slice| revisions.get(&slice.key.name) != Some(&slice.revision));
            for name in Vec::from_iter(changed.map(|slice| Arc::clone(&slice.key.name))) {
                family.unsettle(&name);
            }
        }
        for slice in slices {
            if !self.is_settled(&slice) {
                self.try_settle(view, slice);
            }
        }
    }
}
