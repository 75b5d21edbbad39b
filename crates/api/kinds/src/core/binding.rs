//! Binding: assigns a pod to a node (upstream `pkg/registry/core/pod/storage`). It is executed immediately and never stored.
//! The newer way to do the same is the pod's subresource `binding`.

use k8s_openapi::api::core::v1::Binding;
use kontiki_scheme::kind::{BuiltIn, Kind, Review};

/// Binding.
pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "binding",
    review: Some(Review::Binding),
    ..BuiltIn::of::<Binding>()
});
