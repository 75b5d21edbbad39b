//! Allocates devices (upstream's `structured` allocator): finds matching devices for every request
//! of every claim, uses each device only once and respects the constraints. The first complete
//! solution is used.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::api::resource::v1::{
    AllocationResult, Device, DeviceAllocationConfiguration, DeviceAllocationResult,
    DeviceAttribute, DeviceRequestAllocationResult, ResourceSliceSpec,
};
use kontiki_apimachinery::devices::taints::blocks;
use kontiki_apimachinery::scheduling::node_terms_match;
use kontiki_apimachinery::volumes::NodeRef;

use super::selector::Selector;
use super::{
    Alternative, Claim, DeviceId, Devices, ExtendedClaim, PodResourceClaims, PoolSlice, selector,
};

/// Maximum number of devices per claim (upstream's `AllocationResultsMaxSize`).
const MAX_DEVICES_PER_CLAIM: usize = 32;
/// Maximum number of steps per search.
const MAX_SEARCH_STEPS: usize = 10_000;

/// The reason why a search has no result.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// `owner` is the class or the claim that has the selector.
    #[error("{owner}: selector #{index}: {source}")]
    Selector { owner: String, index: usize, source: selector::Error },
    #[error("cannot allocate all claims within {MAX_SEARCH_STEPS} search steps")]
    TooManySteps,
}

/// A device that a node can reach.
struct Candidate<'a> {
    id: DeviceId,
    device: &'a Device,
    slice: &'a ResourceSliceSpec,
}

impl Candidate<'_> {
    /// Whether the device matches all selectors of a class or a claim, which `owner` names.
    fn matches_all(
        &self,
        selectors: &[Selector],
        owner: impl Fn() -> String,
    ) -> Result<bool, Error> {
        for (index, selector) in selectors.iter().enumerate() {
            let matches = selector.matches(&self.slice.driver, self.device);
            if !matches.map_err(|source| Error::Selector { owner: owner(), index, source })? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// A selected device, as indexes of the request, its alternative and the candidate.
#[derive(Clone, Copy)]
struct Selection {
    request: usize,
    alternative_idx: usize,
    candidate: usize,
}

struct Search<'a> {
    devices: &'a Devices,
    taken: &'a BTreeSet<DeviceId>,
    candidates: Vec<Candidate<'a>>,
    /// The requests of all claims, each as the index of its claim and its alternatives.
    requests: Vec<(usize, &'a [Alternative])>,
    claims: Vec<&'a Claim>,
    chosen: Vec<Selection>,
    /// Memoized results of `matches`.
    match_cache: BTreeMap<(usize, usize, usize), bool>,
    n_steps: usize,
    /// Whether a pool is being updated, in which case requests for all devices cannot be satisfied.
    has_incomplete_pool: bool,
}

/// Allocates devices on a node. Returns them in the order of the claims, with `extended` last, or
/// `None` if there are not enough.
pub fn allocate(
    devices: &Devices,
    pod_claims: &PodResourceClaims,
    extended: Option<&ExtendedClaim>,
    node: NodeRef<'_>,
) -> Result<Option<Vec<AllocationResult>>, Error> {
    let extended = extended.map(|it| Claim::new(it.object.clone()));
    let claims: Vec<&Claim> =
        pod_claims.pending.iter().map(|claim| &**claim).chain(&extended).collect();
    let mut requests = Vec::new();
    for (idx, claim) in claims.iter().enumerate() {
        requests.extend(claim.requests.iter().map(|it| (idx, it.as_slice())));
    }
    let (candidates, has_incomplete_pool) = candidates(devices, node);
    let mut search = Search {
        devices,
        taken: &pod_claims.taken,
        candidates,
        has_incomplete_pool,
        requests,
        claims,
        chosen: Vec::new(),
        match_cache: BTreeMap::new(),
        n_steps: 0,
    };
    if !search.satisfy_request(0)? {
        return Ok(None);
    }
    let claims = 0..search.claims.len();
    Ok(Some(claims.map(|claim| search.result(claim)).collect()))
}

fn is_reachable(slice: &ResourceSliceSpec, node: NodeRef<'_>) -> bool {
    let by_labels = |selector: &NodeSelector| {
        node_terms_match(&selector.node_selector_terms, node.labels, node.name)
    };
    slice.all_nodes == Some(true)
        || slice.node_name.as_deref() == Some(node.name)
        || slice.node_selector.as_ref().is_some_and(by_labels)
}

/// The reachable devices of complete pools, and whether any reachable pool is incomplete.
fn candidates<'a>(devices: &'a Devices, node: NodeRef<'_>) -> (Vec<Candidate<'a>>, bool) {
    let slices_by_node = devices.slices_by_node();
    let reachable = [node.name, ""]
        .map(|name| slices_by_node.get(name))
        .into_iter()
        .flatten()
        .flatten()
        .filter(|pool_slice| is_reachable(&pool_slice.slice.spec, node));
    let (complete, partial): (Vec<&PoolSlice>, Vec<&PoolSlice>) =
        reachable.partition(|pool_slice| pool_slice.is_pool_complete);
    let candidates = complete.into_iter().flat_map(|pool_slice| {
        let slice = &pool_slice.slice.spec;
        slice.devices.iter().flatten().map(move |device| Candidate {
            id: (slice.driver.clone(), slice.pool.name.clone(), device.name.clone()),
            device,
            slice,
        })
    });
    (candidates.collect(), !partial.is_empty())
}

impl<'a> Search<'a> {
    /// Tries to satisfy the request at this index and all later ones.
    fn satisfy_request(&mut self, request: usize) -> Result<bool, Error> {
        let Some((_, alternatives)) = self.requests.get(request).copied() else {
            return Ok(true);
        };
        for (alternative_idx, alternative) in alternatives.iter().enumerate() {
            let count = match alternative.count {
                Some(count) => count,
                None if self.has_incomplete_pool => continue,
                None => match self.count_all(request, alternative_idx)? {
                    0 => continue,
                    all => all,
                },
            };
            if self.allocate_from(request, alternative_idx, count, 0)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The number of matching devices, including allocated ones.
    fn count_all(&mut self, request: usize, alternative_idx: usize) -> Result<usize, Error> {
        let mut all = 0;
        for candidate in 0..self.candidates.len() {
            all += usize::from(self.matches(request, alternative_idx, candidate)?);
        }
        Ok(all)
    }

    /// Allocates `count` devices for a request, starting at a given candidate, and continues with
    /// the next request.
    fn allocate_from(
        &mut self,
        request: usize,
        alternative_idx: usize,
        count: usize,
        from: usize,
    ) -> Result<bool, Error> {
        if count == 0 {
            return self.satisfy_request(request + 1);
        }
        let (claim, _) = self.requests[request];
        let in_claim = |it: &&Selection| self.requests[it.request].0 == claim;
        if self.chosen.iter().filter(in_claim).count() >= MAX_DEVICES_PER_CLAIM {
            return Ok(false);
        }
        // Stop where too few candidates are left, or all of their subsets would be tried.
        for candidate in from..self.candidates.len().saturating_sub(count - 1) {
            self.n_steps += 1;
            if self.n_steps > MAX_SEARCH_STEPS {
                return Err(Error::TooManySteps);
            }
            let new = Selection { request, alternative_idx, candidate };
            if !self.is_free(new)
                || self.is_tainted(new)
                || !self.matches(request, alternative_idx, candidate)?
                || !self.satisfies_constraints(new)
            {
                continue;
            }
            self.chosen.push(new);
            if self.allocate_from(request, alternative_idx, count - 1, candidate + 1)? {
                return Ok(true);
            }
            self.chosen.pop();
        }
        Ok(false)
    }

    fn alternative(&self, chosen: Selection) -> &'a Alternative {
        &self.requests[chosen.request].1[chosen.alternative_idx]
    }

    /// Whether a device is free. Admin access shares devices with other claims, but a claim never
    /// gets the same device twice.
    fn is_free(&self, new: Selection) -> bool {
        let is_admin = self.alternative(new).is_admin;
        let conflicts = |it: &Selection| {
            let is_same_claim = self.requests[it.request].0 == self.requests[new.request].0;
            let is_shared = is_admin || self.alternative(*it).is_admin;
            it.candidate == new.candidate && (is_same_claim || !is_shared)
        };
        let id = &self.candidates[new.candidate].id;
        (is_admin || !self.taken.contains(id)) && !self.chosen.iter().any(conflicts)
    }

    /// Whether a device has a taint that the request does not tolerate.
    fn is_tainted(&self, new: Selection) -> bool {
        let Candidate { id, device, .. } = &self.candidates[new.candidate];
        let mut taints =
            device.taints.iter().flatten().chain(self.devices.rule_taints([&id.0, &id.1, &id.2]));
        taints.any(|taint| blocks(taint, &self.alternative(new).tolerations))
    }

    /// Whether a device matches the selectors of both the request and its class.
    fn matches(&mut self, request: usize, alt: usize, candidate: usize) -> Result<bool, Error> {
        let key = (request, alt, candidate);
        if let Some(matches) = self.match_cache.get(&key) {
            return Ok(*matches);
        }
        let alternative = &self.requests[request].1[alt];
        let found = &self.candidates[candidate];
        let class = self.devices.classes.get(&alternative.class);
        let class_name = || format!("class {}", alternative.class);
        let claim_name = || {
            let metadata = &self.claims[self.requests[request].0].object.metadata;
            let namespace = metadata.namespace.as_deref().unwrap_or_default();
            format!("claim {namespace}/{}", metadata.name.as_deref().unwrap_or_default())
        };
        let matches = match class {
            Some(class) => {
                found.matches_all(&class.selectors, class_name)?
                    && found.matches_all(&alternative.selectors, claim_name)?
            }
            None => false,
        };
        self.match_cache.insert(key, matches);
        Ok(matches)
    }

    /// Whether a device satisfies the claim's `matchAttribute` constraints, given the devices
    /// selected so far.
    fn satisfies_constraints(&self, new: Selection) -> bool {
        let (claim, _) = self.requests[new.request];
        let devices = self.claims[claim].object.spec.as_ref().and_then(|it| it.devices.as_ref());
        for constraint in devices.iter().flat_map(|it| &it.constraints).flatten() {
            let Some(attribute) = &constraint.match_attribute else {
                return false; // an unknown kind of constraint
            };
            let requests = constraint.requests.as_deref().unwrap_or_default();
            let is_constrained = |it: &Selection| {
                self.requests[it.request].0 == claim
                    && (requests.is_empty() || lists_request(requests, &self.alternative(*it).name))
            };
            if !is_constrained(&new) {
                continue;
            }
            let value = |it: &Selection| attribute_of(&self.candidates[it.candidate], attribute);
            let Some(expected) = value(&new) else {
                return false;
            };
            let mut others = self.chosen.iter().filter(|it| is_constrained(it));
            if others.any(|it| value(it) != Some(expected)) {
                return false;
            }
        }
        true
    }

    /// Builds a claim's allocation from the selected devices.
    fn result(&self, claim: usize) -> AllocationResult {
        let selected: Vec<&Selection> =
            self.chosen.iter().filter(|it| self.requests[it.request].0 == claim).collect();
        let results = selected.iter().map(|it| {
            let alternative = self.alternative(**it);
            let id = &self.candidates[it.candidate].id;
            DeviceRequestAllocationResult {
                request: alternative.name.clone(),
                driver: id.0.clone(),
                pool: id.1.clone(),
                device: id.2.clone(),
                admin_access: alternative.is_admin.then_some(true),
                tolerations: Some(alternative.tolerations.clone()).filter(|it| !it.is_empty()),
                ..DeviceRequestAllocationResult::default()
            }
        });
        let slices = selected.iter().map(|it| self.candidates[it.candidate].slice);
        let config = self.config(claim, &selected);
        AllocationResult {
            devices: Some(DeviceAllocationResult {
                config: (!config.is_empty()).then_some(config),
                results: Some(results.collect()),
            }),
            node_selector: node_selector(slices),
            ..AllocationResult::default()
        }
    }

    /// The driver configuration of an allocation: first that of the classes, then the claim's own.
    fn config(&self, claim: usize, selected: &[&Selection]) -> Vec<DeviceAllocationConfiguration> {
        let mut by_class: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for alternative in selected.iter().map(|it| self.alternative(**it)) {
            let requests = by_class.entry(&alternative.class).or_default();
            requests.insert(&alternative.name);
        }
        let names: BTreeSet<&str> =
            selected.iter().map(|it| self.alternative(**it).name.as_str()).collect();
        // An empty list of requests means all requests.
        let listed = |requests: Vec<String>| {
            let all = names.iter().all(|name| lists_request(&requests, name));
            (!all && !requests.is_empty()).then_some(requests)
        };
        let mut config = Vec::new();
        for (name, requests) in by_class {
            let class = self.devices.classes.get(name);
            let class_configs =
                class.iter().flat_map(|it| &it.object.spec).flat_map(|spec| &spec.config).flatten();
            config.extend(class_configs.map(|found| DeviceAllocationConfiguration {
                source: "FromClass".to_owned(),
                requests: listed(requests.iter().map(|it| (*it).to_owned()).collect()),
                opaque: found.opaque.clone(),
            }));
        }
        let devices = self.claims[claim].object.spec.as_ref().and_then(|it| it.devices.as_ref());
        for found in devices.iter().flat_map(|it| &it.config).flatten() {
            let requests = found.requests.clone().unwrap_or_default();
            if requests.is_empty() || names.iter().any(|name| lists_request(&requests, name)) {
                config.push(DeviceAllocationConfiguration {
                    source: "FromClaim".to_owned(),
                    requests: listed(requests),
                    opaque: found.opaque.clone(),
                });
            }
        }
        config
    }
}

/// Whether `requests` contains `name` or, if that is `request/subrequest`, its parent request.
fn lists_request(requests: &[String], name: &str) -> bool {
    let parent = name.split('/').next().unwrap_or_default();
    requests.iter().any(|it| it == name || it == parent)
}

/// Looks up an attribute by its qualified name. Attributes without a domain belong to the driver's
/// domain.
fn attribute_of<'a>(candidate: &Candidate<'a>, name: &str) -> Option<&'a DeviceAttribute> {
    let attributes = candidate.device.attributes.as_ref()?;
    let short = name
        .split_once('/')
        .filter(|(domain, _)| *domain == candidate.slice.driver)
        .and_then(|(_, name)| attributes.get(name));
    attributes.get(name).or(short)
}

/// Selects the nodes that can access all of these slices. `None` means all nodes.
fn node_selector<'a>(slices: impl Iterator<Item = &'a ResourceSliceSpec>) -> Option<NodeSelector> {
    let mut all = NodeSelectorTerm::default();
    let add = |to: &mut Option<Vec<NodeSelectorRequirement>>,
               more: &Option<Vec<NodeSelectorRequirement>>| {
        for requirement in more.iter().flatten() {
            let requirements = to.get_or_insert_default();
            if !requirements.contains(requirement) {
                requirements.push(requirement.clone());
            }
        }
    };
    for slice in slices {
        if let Some(node) = &slice.node_name {
            let named = NodeSelectorRequirement {
                key: "metadata.name".to_owned(),
                operator: "In".to_owned(),
                values: Some(vec![node.clone()]),
            };
            all = NodeSelectorTerm { match_fields: Some(vec![named]), match_expressions: None };
            break;
        }
        let terms = slice.node_selector.iter();
        for term in terms.flat_map(|selector| &selector.node_selector_terms) {
            add(&mut all.match_expressions, &term.match_expressions);
            add(&mut all.match_fields, &term.match_fields);
        }
    }
    let is_restricted = all.match_expressions.is_some() || all.match_fields.is_some();
    is_restricted.then(|| NodeSelector { node_selector_terms: vec![all] })
}
