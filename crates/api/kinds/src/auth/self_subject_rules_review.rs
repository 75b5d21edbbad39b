//! SelfSubjectRulesReview: lists the actions that the requester may perform in a namespace
//! (upstream `pkg/registry/authorization/selfsubjectrulesreview`).

use k8s_openapi::api::authorization::v1::SelfSubjectRulesReview;
use kontiki_scheme::kind::{BuiltIn, Kind, Review};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "selfsubjectrulesreview",
    namespaced: false,
    review: Some(Review::SelfSubjectRules),
    ..BuiltIn::new::<SelfSubjectRulesReview>()
});
