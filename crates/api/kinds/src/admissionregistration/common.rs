//! Defaults and validation shared by the kinds of `admissionregistration.k8s.io`: match rules,
//! webhooks, policies and their parameters.
//!
//! Field paths and messages follow upstream's `pkg/apis/admissionregistration/validation`. Nothing
//! here calls a webhook.

pub(crate) mod client;
pub(crate) mod defaults;
pub(crate) mod match_conditions;
pub(crate) mod params;
pub(crate) mod policy;
pub(crate) mod resources;
pub(crate) mod rules;
pub(crate) mod webhooks;
