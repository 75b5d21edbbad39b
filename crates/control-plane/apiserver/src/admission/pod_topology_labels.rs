//! `PodTopologyLabels`: copies the zone and region labels of a node to its pods, so that containers
//! can read them.
//!
//! This plugin covers pods that are created with a node name. Bindings get the labels before
//! admission.

use kontiki_base::resources;
use kontiki_base::status::Status;
use kontiki_registry::copy_topology_labels;
use serde_json::Value;

use super::{OperationMatcher, Plugin, Request};

pub(super) struct PodTopologyLabels;

impl Plugin for PodTopologyLabels {
    fn matchers(&self) -> &'static [OperationMatcher] {
        const { &[OperationMatcher::create(resources::PODS)] }
    }

    fn mutate_sync(&self, request: &Request<'_>, new: &mut Value) -> Result<(), Status> {
        copy_topology_labels(&request.server.store().snapshot(), new);
        Ok(())
    }
}
