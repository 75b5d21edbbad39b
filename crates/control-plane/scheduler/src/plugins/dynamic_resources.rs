//! Filters nodes by devices: a pod's ResourceClaims must have their devices there, or be able to get some.

use std::borrow::Cow;

use kontiki_apimachinery::scheduling::node_terms_match;
use kontiki_apimachinery::volumes::NodeRef;

use crate::devices::{Needs, allocate};
use crate::framework::{Cycle, Event, Plugin, Rejection, Scope};
use crate::labels::Labels;

const ELSEWHERE: &[Cow<'static, str>] = &[Cow::Borrowed("resourceclaim not available on the node")];
const TOO_FEW: &[Cow<'static, str>] = &[Cow::Borrowed("cannot allocate all claims")];

/// What the pod's claims ask for.
pub type State = Needs;

/// The plugin.
pub struct DynamicResources;

impl Plugin for DynamicResources {
    fn name(&self) -> &'static str {
        "DynamicResources"
    }

    fn scope(&self) -> Scope {
        Scope::Cluster
    }

    fn pre_filter(&self, cycle: &mut Cycle<'_>) -> Result<bool, String> {
        cycle.devices = cycle.cache.devices.needs(cycle.pod)?;
        Ok(!(cycle.devices.given.is_empty() && cycle.devices.open.is_empty()))
    }

    fn filter(&self, cycle: &Cycle<'_>, slot: usize) -> Result<(), Rejection> {
        let (table, needs) = (&cycle.cache.table, &cycle.devices);
        let empty = Labels::new();
        let node = NodeRef {
            name: table.name(slot),
            labels: table.labels(slot).unwrap_or(&empty),
        };
        let mut nodes = needs.given.iter().filter_map(|claim| claim.nodes());
        if !nodes.all(|it| node_terms_match(&it.node_selector_terms, node.labels, node.name)) {
            return Err(Rejection::resolvable(ELSEWHERE));
        }
        if needs.open.is_empty() {
            return Ok(());
        }
        match allocate(&cycle.cache.devices, needs, node) {
            Ok(Some(_)) => Ok(()),
            Ok(None) => Err(Rejection::resolvable(TOO_FEW)),
            Err(why) => Err(Rejection {
                reasons: vec![Cow::Owned(why)].into(),
                unresolvable: true,
            }),
        }
    }

    fn woken_by(&self, event: Event) -> bool {
        matches!(event, Event::Node | Event::Device)
    }

    fn remedy(&self, cycle: &Cycle<'_>, _: usize) -> String {
        let claims = cycle.devices.open.iter().chain(&cycle.devices.given);
        let names = claims.filter_map(|claim| claim.object.metadata.name.as_deref());
        let names: Vec<&str> = names.collect();
        format!("free devices for claim {}", names.join(", "))
    }
}
