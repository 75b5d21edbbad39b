//! Kinds of the API groups `networking.k8s.io` and `discovery.k8s.io`.

pub mod endpoint_slice;
pub mod ingress;
pub mod ingress_class;
pub mod ip_address;
pub mod network_policy;
pub mod service_cidr;
