//! Controllers of identities, certificates, RBAC, and the status of admission policies and quotas.

pub(crate) mod admission_policy_status;
pub(crate) mod ca_publisher;
pub(crate) mod certificates;
pub(crate) mod cluster_role_aggregation;
pub(crate) mod pod_certificate_cleaner;
pub(crate) mod rbac_defaults;
pub(crate) mod resource_quota;
pub(crate) mod service_account;
pub(crate) mod service_account_tokens;
pub(crate) mod token_cleaner;
pub(crate) mod trust_bundle_publisher;
