//! Controllers of Services, their endpoints, Ingresses and the Gateway API.

pub(crate) mod certificate_problems;
pub(crate) mod component_endpoints;
pub(crate) mod endpoint_pod;
pub(crate) mod endpoint_slice;
pub(crate) mod endpoint_slice_mirroring;
pub(crate) mod endpoints;
pub(crate) mod gateway_api;
pub(crate) mod ingress;
pub(crate) mod load_balancer;
pub(crate) mod route_problems;
pub(crate) mod service_cidrs;
pub(crate) mod service_endpoints;
pub(crate) mod status_owner;
