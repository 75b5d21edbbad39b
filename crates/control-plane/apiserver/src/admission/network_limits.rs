//! `NetworkLimits`: refuses Ingresses, routes, NetworkPolicies and Services that would become too
//! large on the nodes.
//!
//! A stored object that is beyond the limits can still be changed, so that it can be shrunk or its
//! finalizers removed.

use k8s_openapi::api::networking::v1::NetworkPolicySpec;
use kontiki_base::json::from_value;
use kontiki_base::resources::{
    GRPC_ROUTES, HTTP_ROUTES, INGRESSES, NETWORK_POLICIES, SERVICES, TCP_ROUTES, TLS_ROUTES,
    UDP_ROUTES,
};
use kontiki_base::status::Status;
use kontiki_policy::network_policy::policy_excess;
use kontiki_queries::route_excess;
use serde_json::Value;

use super::{OperationMatcher, Plugin, Request};

/// The maximum number of pairs of a port and an address, which is the cluster IP or one of
/// `externalIPs`.
const MAX_SERVICE_FRONTENDS: usize = 20_000;

pub(super) struct NetworkLimits;

impl Plugin for NetworkLimits {
    fn matchers(&self) -> &'static [OperationMatcher] {
        const {
            &[
                OperationMatcher::write(INGRESSES),
                OperationMatcher::write(HTTP_ROUTES),
                OperationMatcher::write(GRPC_ROUTES),
                OperationMatcher::write(TLS_ROUTES),
                OperationMatcher::write(TCP_ROUTES),
                OperationMatcher::write(UDP_ROUTES),
                OperationMatcher::write(NETWORK_POLICIES),
                OperationMatcher::write(SERVICES),
            ]
        }
    }

    fn validate_sync(&self, request: &Request<'_>, new: &Value) -> Result<(), Status> {
        match excess(request, new) {
            Some(cause) if request.old.is_none_or(|old| excess(request, old).is_none()) => {
                Err(request.forbidden(new, &cause))
            }
            _ => Ok(()),
        }
    }
}

fn excess(request: &Request<'_>, object: &Value) -> Option<String> {
    let spec = &object["spec"];
    match object["kind"].as_str() {
        Some("NetworkPolicy") => policy_excess(&from_value::<NetworkPolicySpec>(spec).ok()?),
        Some("Service") => {
            let count = |field: &str| spec[field].as_array().map_or(0, Vec::len);
            (count("ports") * (1 + count("externalIPs")) > MAX_SERVICE_FRONTENDS).then(|| {
                format!(
                    "it has more than {MAX_SERVICE_FRONTENDS} pairs of a port and an address. \
                     Split it into several Services."
                )
            })
        }
        _ => route_excess(&request.server.store().snapshot(), object),
    }
}
