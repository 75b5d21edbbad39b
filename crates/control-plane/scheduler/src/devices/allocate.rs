//! Allocates devices (upstream's `structured` allocator): finds matching devices for every request of every claim, uses each
//! device only once and respects the constraints. The first complete solution is used.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::api::resource::v1::{
    AllocationResult, Device, DeviceAllocationConfiguration, DeviceAllocationResult,
    DeviceAttribute, DeviceRequestAllocationResult, ResourceSliceSpec,
};
use kontiki_apimachinery::scheduling::node_terms_match;
use kontiki_apimachinery::volumes::NodeRef;

use super::{Choice, Claim, DeviceId, Devices, Needs, Offer};

/// Devices that one claim may have (upstream's `AllocationResultsMaxSize`).
const RESULTS: usize = 32;
/// Steps of one search; what is not found until then counts as not there.
const STEPS: usize = 10_000;

/// A device that a node can reach.
struct Candidate<'a> {
    id: DeviceId,
    device: &'a Device,
    slice: &'a ResourceSliceSpec,
}

/// A device that was chosen: of which request, by which of its choices.
#[derive(Clone, Copy)]
struct Chosen {
    request: usize,
    choice: usize,
    candidate: usize,
}

struct Search<'a> {
    devices: &'a Devices,
    taken: &'a BTreeSet<DeviceId>,
    candidates: Vec<Candidate<'a>>,
    /// All requests of all claims: the claim, and the request within it.
    requests: Vec<(usize, &'a [Choice])>,
    claims: Vec<&'a Claim>,
    chosen: Vec<Chosen>,
    verdicts: BTreeMap<(usize, usize, usize), bool>,
    n_steps: usize,
    /// A pool is being replaced: nobody knows what all devices are.
    is_changing: bool,
}

/// Allocates devices on a node. Returns them in the order of the claims, `None` if there are not enough, or an error message if
/// a selector cannot be evaluated.
pub fn allocate(
    devices: &Devices,
    needs: &Needs,
    node: NodeRef<'_>,
) -> Result<Option<Vec<AllocationResult>>, String> {
    let claims: Vec<&Claim> = needs.open.iter().map(|claim| &**claim).collect();
    let requests = claims.iter().enumerate().flat_map(|(idx, claim)| {
        let requests = claim.requests.iter();
        requests.map(move |request| (idx, request.choices.as_slice()))
    });
    let (candidates, is_changing) = candidates(devices, node);
    let mut search = Search {
        devices,
        taken: &needs.taken,
        candidates,
        is_changing,
        requests: requests.collect(),
        claims,
        chosen: Vec::new(),
        verdicts: BTreeMap::new(),
        n_steps: 0,
    };
    if !search.request(0)? {
        return Ok(None);
    }
    let claims = 0..search.claims.len();
    Ok(Some(claims.map(|claim| search.result(claim)).collect()))
}

fn reaches(slice: &ResourceSliceSpec, node: NodeRef<'_>) -> bool {
    let by_labels = |selector: &NodeSelector| {
        node_terms_match(&selector.node_selector_terms, node.labels, node.name)
    };
    slice.all_nodes == Some(true)
        || slice.node_name.as_deref() == Some(node.name)
        || slice.node_selector.as_ref().is_some_and(by_labels)
}

/// The devices of pools that are complete, and whether there are pools near that are not: their drivers replace them.
fn candidates<'a>(devices: &'a Devices, node: NodeRef<'_>) -> (Vec<Candidate<'a>>, bool) {
    let offers = devices.offers();
    let near = [node.name, ""].map(|name| offers.get(name));
    let near = near.into_iter().flatten().flatten();
    let near = near.filter(|offer| reaches(&offer.slice.spec, node));
    let (whole, partial): (Vec<&Offer>, Vec<&Offer>) = near.partition(|offer| offer.is_whole);
    let candidates = whole.into_iter().flat_map(|offer| {
        let slice = &offer.slice.spec;
        let devices = slice.devices.iter().flatten();
        devices.map(move |device| Candidate {
            id: (
                slice.driver.clone(),
                slice.pool.name.clone(),
                device.name.clone(),
            ),
            device,
            slice,
        })
    });
    (candidates.collect(), !partial.is_empty())
}

impl<'a> Search<'a> {
    /// Meets this request and all after it.
    fn request(&mut self, request: usize) -> Result<bool, String> {
        let Some((_, choices)) = self.requests.get(request).copied() else {
            return Ok(true);
        };
        for (choice, wanted) in choices.iter().enumerate() {
            let count = match wanted.count {
                Some(count) => count,
                None if self.is_changing => continue,
                None => match self.count_all(request, choice)? {
                    0 => continue,
                    all => all,
                },
            };
            if self.take(request, choice, count, 0)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The number of matching devices, including allocated ones.
    fn count_all(&mut self, request: usize, choice: usize) -> Result<usize, String> {
        let mut all = 0;
        for candidate in 0..self.candidates.len() {
            all += usize::from(self.matches(request, choice, candidate)?);
        }
        Ok(all)
    }

    /// Allocates `count` devices for a request, starting at a given candidate, and continues with the next request.
    fn take(
        &mut self,
        request: usize,
        choice: usize,
        count: usize,
        from: usize,
    ) -> Result<bool, String> {
        if count == 0 {
            return self.request(request + 1);
        }
        let (claim, _) = self.requests[request];
        let of_claim = |it: &&Chosen| self.requests[it.request].0 == claim;
        if self.chosen.iter().filter(of_claim).count() >= RESULTS {
            return Ok(false);
        }
        for candidate in from..self.candidates.len() {
            self.n_steps += 1;
            if self.n_steps > STEPS {
                return Ok(false);
            }
            let new = Chosen {
                request,
                choice,
                candidate,
            };
            if !self.is_free(new)
                || !self.matches(request, choice, candidate)?
                || !self.keeps_constraints(new)
            {
                continue;
            }
            self.chosen.push(new);
            if self.take(request, choice, count - 1, candidate + 1)? {
                return Ok(true);
            }
            self.chosen.pop();
        }
        Ok(false)
    }

    fn choice(&self, of: Chosen) -> &'a Choice {
        &self.requests[of.request].1[of.choice]
    }

    /// Whether a device is free. For admin access, it need not be.
    fn is_free(&self, new: Chosen) -> bool {
        if self.choice(new).is_admin {
            return true;
        }
        let same = |it: &Chosen| it.candidate == new.candidate && !self.choice(*it).is_admin;
        let id = &self.candidates[new.candidate].id;
        !self.taken.contains(id) && !self.chosen.iter().any(same)
    }

    /// Whether a device is what a request asks for, by its class and its own selectors.
    fn matches(&mut self, request: usize, choice: usize, candidate: usize) -> Result<bool, String> {
        let key = (request, choice, candidate);
        if let Some(verdict) = self.verdicts.get(&key) {
            return Ok(*verdict);
        }
        let wanted = &self.requests[request].1[choice];
        let found = &self.candidates[candidate];
        let class = self.devices.classes.get(&wanted.class);
        let selectors = class.into_iter().flat_map(|class| &class.selectors);
        let mut matches = class.is_some();
        for selector in selectors.chain(&wanted.selectors) {
            matches = matches && selector.admits(&found.slice.driver, found.device)?;
        }
        self.verdicts.insert(key, matches);
        Ok(matches)
    }

    /// Devices of requests that a constraint names agree in its attribute.
    fn keeps_constraints(&self, new: Chosen) -> bool {
        let (claim, _) = self.requests[new.request];
        let devices = self.claims[claim].object.spec.devices.as_ref();
        let constraints = devices
            .into_iter()
            .flat_map(|it| it.constraints.iter().flatten());
        for constraint in constraints {
            let Some(attribute) = &constraint.match_attribute else {
                return false; // one that nobody here knows
            };
            let requests = constraint.requests.as_deref().unwrap_or_default();
            let concerns = |it: &Chosen| {
                let name = &self.choice(*it).name;
                let request = name.split('/').next().unwrap_or_default();
                self.requests[it.request].0 == claim
                    && (requests.is_empty()
                        || requests.iter().any(|it| it == name || it == request))
            };
            if !concerns(&new) {
                continue;
            }
            let value = |it: &Chosen| attribute_of(&self.candidates[it.candidate], attribute);
            let Some(wanted) = value(&new) else {
                return false;
            };
            let mut others = self.chosen.iter().filter(|it| concerns(it));
            if others.any(|it| value(it) != Some(wanted)) {
                return false;
            }
        }
        true
    }

    /// What a claim gets.
    fn result(&self, claim: usize) -> AllocationResult {
        let own = self.chosen.iter();
        let own: Vec<&Chosen> = own
            .filter(|it| self.requests[it.request].0 == claim)
            .collect();
        let results = own.iter().map(|it| {
            let (choice, id) = (self.choice(**it), &self.candidates[it.candidate].id);
            DeviceRequestAllocationResult {
                request: choice.name.clone(),
                driver: id.0.clone(),
                pool: id.1.clone(),
                device: id.2.clone(),
                admin_access: choice.is_admin.then_some(true),
                ..DeviceRequestAllocationResult::default()
            }
        });
        let slices = own.iter().map(|it| self.candidates[it.candidate].slice);
        let config = self.config(claim, &own);
        AllocationResult {
            devices: Some(DeviceAllocationResult {
                config: (!config.is_empty()).then_some(config),
                results: Some(results.collect()),
            }),
            node_selector: node_selector(slices),
            ..AllocationResult::default()
        }
    }

    /// Configuration for the drivers: of the classes first, then the claim's own.
    fn config(&self, claim: usize, own: &[&Chosen]) -> Vec<DeviceAllocationConfiguration> {
        let mut by_class: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for choice in own.iter().map(|it| self.choice(**it)) {
            let requests = by_class.entry(&choice.class).or_default();
            requests.insert(&choice.name);
        }
        let names: BTreeSet<&str> = own
            .iter()
            .map(|it| self.choice(**it).name.as_str())
            .collect();
        // No requests means all of them.
        let listed = |requests: Vec<String>| {
            let all = names.iter().all(|name| {
                let request = name.split('/').next().unwrap_or_default();
                requests.iter().any(|it| it == name || it == request)
            });
            (!all && !requests.is_empty()).then_some(requests)
        };
        let mut config = Vec::new();
        for (name, requests) in by_class {
            let class = self.devices.classes.get(name);
            let of_class = class
                .into_iter()
                .flat_map(|it| it.object.spec.config.iter().flatten());
            config.extend(of_class.map(|found| DeviceAllocationConfiguration {
                source: "FromClass".to_owned(),
                requests: listed(requests.iter().map(|it| (*it).to_owned()).collect()),
                opaque: found.opaque.clone(),
            }));
        }
        let devices = self.claims[claim].object.spec.devices.as_ref();
        for found in devices
            .into_iter()
            .flat_map(|it| it.config.iter().flatten())
        {
            let requests = found.requests.clone().unwrap_or_default();
            let concerns = |name: &&str| {
                let request = name.split('/').next().unwrap_or_default();
                requests.iter().any(|it| it == name || it == request)
            };
            if requests.is_empty() || names.iter().any(concerns) {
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

/// A device's attribute by its full name; one without a domain is of the driver's.
fn attribute_of<'a>(candidate: &Candidate<'a>, name: &str) -> Option<&'a DeviceAttribute> {
    let attributes = candidate.device.attributes.as_ref()?;
    let short = name
        .split_once('/')
        .filter(|(domain, _)| *domain == candidate.slice.driver);
    let short = short.and_then(|(_, name)| attributes.get(name));
    attributes.get(name).or(short)
}

/// The nodes from which all devices can be reached; none for all nodes.
fn node_selector<'a>(slices: impl Iterator<Item = &'a ResourceSliceSpec>) -> Option<NodeSelector> {
    let mut all = NodeSelectorTerm::default();
    let add = |to: &mut Option<Vec<NodeSelectorRequirement>>,
               more: &Option<Vec<NodeSelectorRequirement>>| {
        for requirement in more.iter().flatten() {
            let known = to.get_or_insert_default();
            if !known.contains(requirement) {
                known.push(requirement.clone());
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
            all = NodeSelectorTerm {
                match_fields: Some(vec![named]),
                match_expressions: None,
            };
            break;
        }
        let terms = slice.node_selector.iter();
        for term in terms.flat_map(|selector| &selector.node_selector_terms) {
            add(&mut all.match_expressions, &term.match_expressions);
            add(&mut all.match_fields, &term.match_fields);
        }
    }
    let is_some = all.match_expressions.is_some() || all.match_fields.is_some();
    is_some.then(|| NodeSelector {
        node_selector_terms: vec![all],
    })
}
