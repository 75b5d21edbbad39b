//! `PodTopologyLabels`: copies the zone and region labels of a node to its pods, so that containers can read them.
//!
//! The scheduler's bindings come another way and get the same labels there (`kontiki-controller-manager`).

use futures::future::BoxFuture;
use kontiki_apimachinery::meta::metadata_mut;
use kontiki_apimachinery::selector::Lookup as _;
use kontiki_base::status::Status;
use kontiki_kinds::core::node::TOPOLOGY_LABELS;
use kontiki_scheme::kind::Subresource;
use serde_json::{Value, json};

use super::{Effects, On, Plugin, Request};

pub(super) struct PodTopologyLabels;

impl Plugin for PodTopologyLabels {
    fn name(&self) -> &'static str {
        "PodTopologyLabels"
    }

    fn on(&self) -> &'static [On] {
        const {
            &[
                On::create("bindings"),
                On::create("pods"),
                On::create("pods").by(Subresource::Binding),
            ]
        }
    }

    fn mutate<'a>(
        &'a self,
        request: &'a Request<'a>,
        new: &'a mut Value,
        _: &'a mut Effects,
    ) -> BoxFuture<'a, Result<(), Status>> {
        if let Some(node) = node_of(new) {
            let snapshot = request.server.store().snapshot();
            // A node that is not there has nothing to show; whether that matters is not asked here.
            if let Some(node) = snapshot.find("nodes", "", node) {
                for key in TOPOLOGY_LABELS {
                    if let Some(value) = node.header.labels.lookup(key) {
                        let labels = metadata_mut(new).entry("labels");
                        labels.or_insert_with(|| json!({}))[key] = value.into();
                    }
                }
            }
        }
        Box::pin(std::future::ready(Ok(())))
    }
}

/// The node of a Binding or of a pod that names it itself.
fn node_of(object: &Value) -> Option<&str> {
    let name = if object["kind"] == "Binding" {
        let target = &object["target"];
        target.get("name").filter(|_| target["kind"] == "Node")
    } else {
        object["spec"].get("nodeName")
    };
    name.and_then(Value::as_str).filter(|name| !name.is_empty())
}
