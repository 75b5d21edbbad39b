//! `PodTopologyLabels`: copies the zone and region labels of a node to its pods, so that containers can read them.
//!
//! This plugin covers pods that are created with a node name. Bindings get the labels before admission.

use futures::future::BoxFuture;
use kontiki_base::status::Status;
use kontiki_registry::copy_topology_labels;
use serde_json::Value;

use super::{Effects, On, Plugin, Request};

pub(super) struct PodTopologyLabels;

impl Plugin for PodTopologyLabels {
    fn name(&self) -> &'static str {
        "PodTopologyLabels"
    }

    fn on(&self) -> &'static [On] {
        const { &[On::create("pods")] }
    }

    fn mutate<'a>(
        &'a self,
        request: &'a Request<'a>,
        new: &'a mut Value,
        _: &'a mut Effects,
    ) -> BoxFuture<'a, Result<(), Status>> {
        copy_topology_labels(&request.server.store().snapshot(), new);
        Box::pin(std::future::ready(Ok(())))
    }
}
