//! Finds add-ons that compete with a built-in component, such as a second ingress controller. These
//! problems are reported under the health check `settings`, because the remedy is to turn off the
//! built-in component with the setting `disable`.

use std::time::Duration;

use kontiki_base::resources::{DAEMON_SETS, DEPLOYMENTS, SERVICES};
use kontiki_findings::{Check, Finding, ObjectRef, Report, reasons};
use kontiki_queries::{Competition, competition, may_compete};

use crate::Input;

// `hold` is how long a problem must last before a notification is sent.
reasons! {
    list: REASONS;

    COMPETING_ADD_ON {
        name: "CompetingAddOn",
        checks: [SETTINGS],
        severity: Warning,
        hold: Duration::from_mins(1),
        page: "operate/replace-component",
        meaning: "An add-on competes with a built-in component, and that component is not turned \
                  off in the setting `disable`.",
    }
}

pub(crate) fn check(input: &Input<'_>, report: &mut Report) {
    let snapshot = input.snapshot;
    let workloads = [DAEMON_SETS, DEPLOYMENTS]
        .into_iter()
        .flat_map(|resource| snapshot.list(resource, None, None))
        .filter(|workload| may_compete(workload));
    let load_balancers = snapshot.by_field(SERVICES, "spec.type", "LoadBalancer");
    for stored in workloads.chain(load_balancers).filter(|it| !it.header.deleting) {
        let value = stored.value();
        let Some(Competition { cause, remedy }) = competition(snapshot, &value) else {
            continue;
        };
        let key = &stored.key;
        let kind = value["kind"].as_str().unwrap_or_default();
        let object = ObjectRef::new(key.resource.as_str(), kind, &key.namespace, &key.name);
        // If the Service was refused its port, the check `addresses` has already reported that,
        // with the same remedy.
        let is_reported =
            |other: &Finding| other.check == Check::ADDRESSES && other.object == object;
        if report.findings.iter().any(is_reported) {
            continue;
        }
        report.findings.push(Finding::new(COMPETING_ADD_ON, object, cause, remedy));
    }
}

#[cfg(test)]
mod tests {
    use kontiki_routes::NODE_CONDITION;
    use serde_json::{Value, json};

    use super::*;
    use crate::Facts;
    use crate::testing::{NOW_MS, object, snapshot};

    fn daemon_set(pod: Value) -> Value {
        object("apps/v1", "DaemonSet", "add-on/x", json!({"spec": {"template": {"spec": pod}}}))
    }

    /// Runs the check on `add_on`. If that reports a problem, returns the value that the remedy
    /// proposes for the setting `disable`.
    fn proposal(add_on: &Value, proxy: &str, disable: &str) -> Option<String> {
        let condition = json!({"type": NODE_CONDITION, "status": "True", "reason": proxy});
        let node = object("v1", "Node", "a", json!({"status": {"conditions": [condition]}}));
        let data = json!({"data": {"disable": disable}});
        let settings = object("v1", "ConfigMap", "kube-system/kontiki-settings", data);
        let snapshot = snapshot([node, settings, add_on.clone()]);
        let mut report = Report::default();
        check(
            &Input { snapshot: &snapshot, facts: &Facts::default(), now_ms: NOW_MS },
            &mut report,
        );
        let remedy = report.findings.pop()?.remedy.text;
        let command = remedy.split('`').nth(1).unwrap();
        Some(command.strip_prefix("kontiki config set disable=").unwrap().to_owned())
    }

    #[test]
    fn finding_names_the_setting_that_ends_it() {
        let flannel = json!({"image": "ghcr.io/flannel-io/flannel:v0.27.0"});
        let metallb = json!({"image": "mirror:5000/metallb/controller@sha256:00"});
        let ports = json!([{"containerPort": 8443, "hostPort": 443}]);
        let service = json!({"spec": {"type": "LoadBalancer", "ports": [{"port": 80}]}});
        for (add_on, expected) in [
            (daemon_set(json!({"hostNetwork": true, "containers": [flannel]})), "dns,pod-network"),
            (daemon_set(json!({"containers": [metallb]})), "load-balancer,dns"),
            (daemon_set(json!({"containers": [{"ports": ports}]})), "ingress,dns"),
            (object("v1", "Service", "add-on/x", service), "ingress,dns"),
        ] {
            assert_eq!(proposal(&add_on, "Listening", "dns").as_deref(), Some(expected));
            assert_eq!(proposal(&add_on, "Listening", expected), None, "{add_on}");
        }
    }

    #[test]
    fn add_on_that_coexists_has_no_finding() {
        let web = json!([{"ports": [{"containerPort": 80}]}]);
        let on_host = daemon_set(json!({"hostNetwork": true, "containers": web}));
        assert!(proposal(&on_host, "PortTaken", "").is_some());
        assert_eq!(proposal(&on_host, "NothingToServe", ""), None);
        let metallb =
            json!({"image": "quay.io/metallb/controller", "args": ["--lb-class=metallb"]});
        let classed =
            json!({"type": "LoadBalancer", "loadBalancerClass": "x", "ports": [{"port": 80}]});
        for add_on in [
            daemon_set(json!({"containers": web})),
            daemon_set(
                json!({"hostNetwork": true, "containers": web, "nodeSelector": {"edge": "true"}}),
            ),
            daemon_set(
                json!({"hostNetwork": true, "containers": [{"image": "cilium/cilium-envoy"}]}),
            ),
            daemon_set(json!({"containers": [metallb]})),
            object("v1", "Service", "add-on/x", json!({"spec": classed})),
        ] {
            assert_eq!(proposal(&add_on, "Listening", ""), None, "{add_on}");
        }
    }
}
