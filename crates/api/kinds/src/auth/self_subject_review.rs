//! SelfSubjectReview: returns the requester's identity (upstream
//! `pkg/registry/authentication/selfsubjectreview`).

use k8s_openapi::api::authentication::v1::SelfSubjectReview;
use kontiki_scheme::kind::{BuiltIn, Kind, Review};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "selfsubjectreview",
    namespaced: false,
    review: Some(Review::SelfSubject),
    ..BuiltIn::new::<SelfSubjectReview>()
});
