//! Binding: assigns a pod to a node (upstream `pkg/registry/core/pod/storage`). It takes effect
//! immediately and is never stored. The pod's `binding` subresource is the newer equivalent.

use k8s_openapi::api::core::v1::Binding;
use kontiki_scheme::kind::{BuiltIn, Kind, Review};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "binding",
    review: Some(Review::Binding),
    ..BuiltIn::new::<Binding>()
});
