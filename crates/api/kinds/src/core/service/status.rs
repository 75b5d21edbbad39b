//! Validates the status of a Service: the addresses of its load balancer.

use k8s_openapi::api::core::v1::LoadBalancerStatus;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Given, Path};
use kontiki_apimachinery::ip;
use kontiki_apimachinery::json::{text, typed};
use kontiki_apimachinery::meta::names;
use serde_json::Value;

const INGRESS: Path<'static> = Path::root("status.loadBalancer.ingress");

/// Rules of a status update.
pub fn validate(new: &Value, _: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let status: LoadBalancerStatus = typed(new.pointer("/status/loadBalancer"));
    let points = status.ingress.given();
    if !points.is_empty() && text(new, "/spec/type") != "LoadBalancer" {
        let detail = "may only be used when `spec.type` is 'LoadBalancer'";
        errors.forbidden(INGRESS, detail);
        return errors.0;
    }
    for (i, point) in points.iter().enumerate() {
        let at = INGRESS.index(i);
        let (address, host) = (point.ip.given(), point.hostname.given());
        if !address.is_empty() {
            ip::legacy(&mut errors, at.child("ip"), address);
        }
        let mode_at = at.child("ipMode");
        match point.ip_mode.as_deref() {
            None if address.is_empty() => {}
            None => errors.required(mode_at, "must be specified when `ip` is set"),
            Some(_) if address.is_empty() => {
                errors.forbidden(mode_at, "may not be specified when `ip` is not set");
            }
            mode => errors.one_of_if(mode_at, mode, &["Proxy", "VIP"]),
        }
        if !host.is_empty() {
            let at = at.child("hostname");
            errors.invalid_each(at, host, names::dns1123_subdomain(host));
            if ip::parse(host).is_some() {
                errors.invalid(at, host, "must be a DNS name, not an IP address");
            }
        }
    }
    errors.0
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_balancer_is_reached_by_address_or_name() {
        let said = |kind: &str, point: Value| -> Vec<String> {
            let service =
                json!({"spec": {"type": kind}, "status": {"loadBalancer": {"ingress": [point]}}});
            let errors = validate(&service, &service);
            errors.iter().map(ToString::to_string).collect()
        };
        let good = json!({"ip": "192.0.2.1", "ipMode": "VIP"});
        assert_eq!(said("LoadBalancer", good.clone()), [""; 0]);
        for (kind, point, expected) in [
            (
                "ClusterIP",
                good,
                "status.loadBalancer.ingress: Forbidden: may only be used when `spec.type` is 'LoadBalancer'",
            ),
            (
                "LoadBalancer",
                json!({"ip": "192.0.2.1"}),
                "status.loadBalancer.ingress[0].ipMode: Required value: must be specified when `ip` is set",
            ),
            (
                "LoadBalancer",
                json!({"hostname": "192.0.2.1"}),
                "status.loadBalancer.ingress[0].hostname: Invalid value: \"192.0.2.1\": must be a DNS name, not an \
                 IP address",
            ),
        ] {
            assert_eq!(said(kind, point), [expected]);
        }
    }
}
