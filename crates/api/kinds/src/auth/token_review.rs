//! TokenReview: authenticates a bearer token (upstream `pkg/registry/authentication/tokenreview`).

use k8s_openapi::api::authentication::v1::TokenReview;
use kontiki_scheme::kind::{BuiltIn, Kind, Review};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "tokenreview",
    namespaced: false,
    review: Some(Review::Token),
    ..BuiltIn::new::<TokenReview>()
});
