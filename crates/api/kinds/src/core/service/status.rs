//! Validates the status of a Service: the addresses of its load balancer.

use k8s_openapi::api::core::v1::LoadBalancerStatus;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::text;
use kontiki_apimachinery::{ip, names};
use serde_json::Value;

use crate::addresses::validate_ip;
use crate::validation::decode_new;

const INGRESS: Path<'static> = Path::root("status.loadBalancer.ingress");

pub fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(status) =
        decode_new::<LoadBalancerStatus>(&mut errors, new, Some(old), "/status/loadBalancer")
    else {
        return errors.0;
    };
    let ingress_points = status.ingress.or_empty();
    if !ingress_points.is_empty() && text(new, "/spec/type") != "LoadBalancer" {
        let detail = "may only be used when `spec.type` is 'LoadBalancer'";
        errors.forbidden(INGRESS, detail);
        return errors.0;
    }
    for (path, ingress_point) in INGRESS.items(ingress_points) {
        let address = ingress_point.ip.or_empty();
        let host = ingress_point.hostname.or_empty();
        if !address.is_empty() {
            validate_ip(&mut errors, path.child("ip"), address);
        }
        let mode_path = path.child("ipMode");
        match ingress_point.ip_mode.as_deref() {
            None if address.is_empty() => {}
            None => errors.required(mode_path, "must be specified when `ip` is set"),
            Some(_) if address.is_empty() => {
                errors.forbidden(mode_path, "may not be specified when `ip` is not set");
            }
            mode => errors.one_of_if_set(mode_path, mode, &["Proxy", "VIP"]),
        }
        if !host.is_empty() {
            let path = path.child("hostname");
            errors.check(path, host, names::dns1123_subdomain);
            if ip::parse(host).is_some() {
                errors.invalid(path, host, "must be a DNS name, not an IP address");
            }
        }
    }
    errors.0
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::texts;

    #[test]
    #[rustfmt::skip]
    fn load_balancer_ingress_errors_match_upstream() {
        let errors_for = |kind: &str, ingress_point: Value| -> Vec<String> {
            let service = json!({"spec": {"type": kind}, "status": {"loadBalancer": {"ingress": [ingress_point]}}});
            texts(&validate(&service, &service))
        };
        let good = json!({"ip": "192.0.2.1", "ipMode": "VIP"});
        assert_eq!(errors_for("LoadBalancer", good.clone()), [""; 0]);
        for (kind, ingress_point, expected) in [
            ("ClusterIP", good, "status.loadBalancer.ingress: Forbidden: may only be used when `spec.type` is 'LoadBalancer'"),
            ("LoadBalancer", json!({"ip": "192.0.2.1"}),
             "status.loadBalancer.ingress[0].ipMode: Required value: must be specified when `ip` is set"),
            ("LoadBalancer", json!({"hostname": "192.0.2.1"}),
             "status.loadBalancer.ingress[0].hostname: Invalid value: \"192.0.2.1\": must be a DNS name, not an \
              IP address"),
        ] {
            assert_eq!(errors_for(kind, ingress_point), [expected]);
        }
    }
}
