//! SubjectAccessReview: checks whether a user may perform an action (upstream `pkg/registry/authorization/subjectaccessreview`).

use k8s_openapi::api::authorization::v1::SubjectAccessReview;
use kontiki_scheme::kind::{BuiltIn, Kind, Review};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "subjectaccessreview",
    namespaced: false,
    review: Some(Review::SubjectAccess),
    ..BuiltIn::new::<SubjectAccessReview>()
});
