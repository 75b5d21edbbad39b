//! LocalSubjectAccessReview: checks whether a user may perform an action in a namespace (upstream
//! `pkg/registry/authorization/localsubjectaccessreview`).

use k8s_openapi::api::authorization::v1::LocalSubjectAccessReview;
use kontiki_scheme::kind::{BuiltIn, Kind, Review};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "localsubjectaccessreview",
    review: Some(Review::LocalSubjectAccess),
    ..BuiltIn::new::<LocalSubjectAccessReview>()
});
