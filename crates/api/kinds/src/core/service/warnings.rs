//! Upstream's warnings about Services (`pkg/api/service/warnings.go`): addresses that later
//! versions will reject, and fields that have no effect or are deprecated.

use kontiki_apimachinery::ip;
use kontiki_apimachinery::json::{list, text};
use kontiki_apimachinery::meta::Meta;
use serde_json::Value;

use super::is_headless;
use super::validate::{TOPOLOGY_HINTS, TOPOLOGY_MODE};

pub fn warnings(service: &Value, _: Option<&Value>) -> Vec<String> {
    let each = |field: &str, warn: fn(&str, &str) -> Vec<String>| -> Vec<String> {
        list(service, &format!("/spec/{field}"))
            .iter()
            .enumerate()
            .filter_map(|(i, item)| Some((i, item.as_str()?)))
            .flat_map(|(i, item)| warn(&format!("spec.{field}[{i}]"), item))
            .collect()
    };
    let mut warnings = Vec::new();
    if Meta::new(service).annotation(TOPOLOGY_HINTS).is_some() {
        warnings.push(format!(
            "annotation {TOPOLOGY_HINTS} is deprecated, please use {TOPOLOGY_MODE} instead"
        ));
    }
    warnings.extend(each("clusterIPs", ip::warnings));
    if list(service, "/spec/clusterIPs").is_empty() {
        // A new Service gets `clusterIPs` from `clusterIP` later.
        let first = text(service, "/spec/clusterIP");
        warnings.extend(ip::warnings("spec.clusterIPs[0]", first));
    }
    if is_headless(service) {
        warnings.extend(ignored_headless_fields(service));
    }
    warnings.extend(each("externalIPs", ip::warnings));
    let balancer = text(service, "/spec/loadBalancerIP");
    warnings.extend(ip::warnings("spec.loadBalancerIP", balancer));
    warnings.extend(each("loadBalancerSourceRanges", ip::cidr_warnings));
    let is_external = text(service, "/spec/type") == "ExternalName";
    for (applies, warning) in [
        (
            is_external && !list(service, "/spec/externalIPs").is_empty(),
            r#"spec.externalIPs is ignored when spec.type is "ExternalName""#,
        ),
        (
            !is_external && !text(service, "/spec/externalName").is_empty(),
            r#"spec.externalName is ignored when spec.type is not "ExternalName""#,
        ),
        (
            text(service, "/spec/trafficDistribution") == "PreferClose",
            r#"spec.trafficDistribution: "PreferClose" is deprecated; use "PreferSameZone""#,
        ),
    ] {
        if applies {
            warnings.push(warning.to_owned());
        }
    }
    warnings
}

/// Warns about fields that a headless Service ignores, spelled as upstream spells them.
fn ignored_headless_fields(service: &Value) -> Vec<String> {
    let affinity = text(service, "/spec/sessionAffinity");
    let fields = [
        ("loadBalancerIP", !text(service, "/spec/loadBalancerIP").is_empty()),
        ("externalIPs", !list(service, "/spec/externalIPs").is_empty()),
        ("SessionAffinity", !matches!(affinity, "" | "None")),
    ];
    fields
        .into_iter()
        .filter(|(_, is_set)| *is_set)
        .map(|(field, _)| format!("spec.{field} is ignored for headless services"))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ignored_fields_and_non_standard_ips_produce_warnings() {
        let headless = json!({"spec": {
            "clusterIP": "None", "externalIPs": ["010.0.0.1"], "sessionAffinity": "ClientIP"}});
        assert_eq!(
            warnings(&headless, None),
            [
                "spec.externalIPs is ignored for headless services",
                "spec.SessionAffinity is ignored for headless services",
                "spec.externalIPs[0]: non-standard IP address \"010.0.0.1\" will be considered invalid in a future \
                 Kubernetes release: use \"10.0.0.1\"",
            ]
        );
        let non_canonical = warnings(&json!({"spec": {"clusterIP": "FD00::7"}}), None);
        assert!(
            non_canonical[0].starts_with("spec.clusterIPs[0]: IPv6 address \"FD00::7\" should be")
        );
        let plain = json!({"spec": {"clusterIP": "10.96.0.7", "sessionAffinity": "None"}});
        assert_eq!(warnings(&plain, None), [""; 0]);
    }

    #[test]
    fn old_topology_annotation_is_deprecated() {
        let service = json!({"metadata": {"annotations": {TOPOLOGY_HINTS: "auto"}}});
        assert_eq!(
            warnings(&service, None),
            ["annotation service.kubernetes.io/topology-aware-hints is deprecated, please use \
              service.kubernetes.io/topology-mode instead"]
        );
    }
}
