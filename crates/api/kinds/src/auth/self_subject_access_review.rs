//! SelfSubjectAccessReview: checks whether the requester may perform an action (upstream
//! `pkg/registry/authorization/selfsubjectaccessreview`).

use k8s_openapi::api::authorization::v1::SelfSubjectAccessReview;
use kontiki_scheme::kind::{BuiltIn, Kind, Review};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "selfsubjectaccessreview",
    namespaced: false,
    review: Some(Review::SelfSubjectAccess),
    ..BuiltIn::new::<SelfSubjectAccessReview>()
});
