//! Kinds of the API groups for authentication, authorization and certificates.

pub mod certificate_signing_request;
pub mod cluster_trust_bundle;
pub mod local_subject_access_review;
pub mod pod_certificate_request;
pub mod self_subject_access_review;
pub mod self_subject_review;
pub mod self_subject_rules_review;
pub mod subject_access_review;
pub mod token_review;
