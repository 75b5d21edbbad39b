//! The evaluation of RBAC rules, Pod Security Standards, ResourceQuotas, LimitRanges and audit policies, as pure functions.
//!
//! `kontiki-apiserver` looks the policy objects up and enforces the results. This crate does no I/O and reads neither a clock nor
//! the store. A new object that a policy cannot decode is denied.

pub mod audit;
pub mod limit_ranger;
pub mod node_restriction;
pub mod pod_security;
pub mod quota;
pub mod rbac;

/// Decodes a part of an object. An absent or null part is the default.
pub(crate) fn decode<T: serde::de::DeserializeOwned + Default>(
    value: Option<&serde_json::Value>,
) -> Result<T, serde_json::Error> {
    value
        .filter(|value| !value.is_null())
        .map_or_else(|| Ok(T::default()), T::deserialize)
}
