//! Ingress: admission of the default class, warnings and table columns.

mod validate;

use k8s_openapi::api::networking::v1::{Ingress, IngressLoadBalancerStatus};
use kontiki_apimachinery::field_path::OrEmpty;
use kontiki_apimachinery::ip;
use kontiki_apimachinery::json::{decode, ensure_object, list, object_mut, semantic_eq, text};
use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources::INGRESS_CLASSES;
use kontiki_scheme::admission::{AdmissionContext, Denied};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use kontiki_scheme::table;
use serde_json::{Value, json};

use crate::validation::invalid_row;

/// The deprecated predecessor of `spec.ingressClassName`.
pub(crate) const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
/// The annotation of an IngressClass that marks the default one.
const DEFAULT_CLASS_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";
/// The number of hosts shown in a table cell.
const MAX_HOSTS_SHOWN: usize = 3;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "ingress",
    short_names: &["ing"],
    subresources: &[Subresource::Status],
    columns: &[
        Column::NAME,
        Column::text(
            "Class",
            "The name of the IngressClass resource that should be used for additional configuration",
        ),
        Column::text(
            "Hosts",
            "Hosts that incoming requests are matched against before the ingress rule",
        ),
        Column::text(
            "Address",
            "Address is a list containing ingress points for the load-balancer",
        ),
        Column::text("Ports", "Ports of TLS configurations that open"),
        Column::AGE,
    ],
    has_generation: true,
    hooks: Hooks {
        admit,
        prepare_create: |ingress| {
            object_mut(ingress).insert("status".to_owned(), json!({"loadBalancer": {}}));
        },
        validate: validate::validate,
        validate_status: validate::validate_status,
        warnings,
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<Ingress>()
});

/// Assigns the default IngressClass to a new Ingress without a class. Of several defaults the
/// newest wins, then the first by name.
fn admit(
    new: &mut Value,
    old: Option<&Value>,
    admission: &AdmissionContext<'_>,
) -> Result<(), Denied> {
    let has_class = Meta::new(new).annotation(CLASS_ANNOTATION).is_some()
        || !new["spec"]["ingressClassName"].is_null();
    if old.is_some() || has_class {
        return Ok(());
    }
    let classes = admission.objects.list(INGRESS_CLASSES);
    let defaults = classes.iter().filter(|class| is_default(class));
    let recency = |class: &&std::sync::Arc<Value>| {
        let meta = Meta::new(class);
        (meta.creation_timestamp().to_owned(), std::cmp::Reverse(meta.name().to_owned()))
    };
    if let Some(class) = defaults.max_by_key(recency) {
        let spec = ensure_object(object_mut(new), "spec");
        spec.insert("ingressClassName".to_owned(), Meta::new(class).name().into());
    }
    Ok(())
}

fn is_default(class: &Value) -> bool {
    Meta::new(class).annotation(DEFAULT_CLASS_ANNOTATION) == Some("true")
}

fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let Some(old) = old else {
        let classless = text(new, "/spec/ingressClassName").is_empty();
        let annotated = Meta::new(new).annotation(CLASS_ANNOTATION).is_some();
        let warning = format!(
            "annotation \"{CLASS_ANNOTATION}\" is deprecated, please use 'spec.ingressClassName' instead"
        );
        return Vec::from_iter((annotated && classless).then_some(warning));
    };
    if semantic_eq(&new["status"], &old["status"]) {
        return Vec::new();
    }
    list(new, "/status/loadBalancer/ingress")
        .iter()
        .enumerate()
        .flat_map(|(idx, point)| {
            let path = format!("status.loadBalancer.ingress[{idx}].ip");
            ip::warnings(&path, text(point, "/ip"))
        })
        .collect()
}

fn row(ingress: &Value, _: u64) -> Vec<Value> {
    let Ok(load_balancer) = decode(ingress.pointer("/status/loadBalancer")) else {
        return invalid_row(&KIND);
    };
    let has_tls = !list(ingress, "/spec/tls").is_empty();
    vec![
        table::text(ingress, "/spec/ingressClassName", "<none>"),
        hosts(list(ingress, "/spec/rules")).into(),
        addresses(&load_balancer).into(),
        if has_tls { "80, 443" } else { "80" }.into(),
    ]
}

fn hosts(rules: &[Value]) -> String {
    let mut shown = Vec::new();
    let mut more = false;
    for rule in rules {
        more |= shown.len() == MAX_HOSTS_SHOWN;
        let host = text(rule, "/host");
        if !more && !host.is_empty() {
            shown.push(host);
        }
    }
    match shown.join(",") {
        empty if empty.is_empty() => "*".to_owned(),
        some if more => format!("{some} + {} more...", rules.len() - MAX_HOSTS_SHOWN),
        some => some,
    }
}

fn addresses(status: &IngressLoadBalancerStatus) -> String {
    let mut shown: Vec<&str> = status
        .ingress
        .or_empty()
        .iter()
        .map(|point| match point.ip.or_empty() {
            "" => point.hostname.or_empty(),
            ip => ip,
        })
        .filter(|address| !address.is_empty())
        .collect();
    shown.sort_unstable();
    shown.dedup();
    shown.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{FakeObjects, created};

    fn class(name: &str, created: &str, default: &str) -> Value {
        json!({"metadata": {"name": name, "creationTimestamp": created,
            "annotations": {DEFAULT_CLASS_ANNOTATION: default}}})
    }

    #[test]
    fn newest_default_class_is_assigned() {
        let objects = FakeObjects::new(vec![(
            "ingressclasses.networking.k8s.io",
            vec![
                class("old", "2026-01-01T00:00:00Z", "true"),
                class("b", "2026-01-02T00:00:00Z", "true"),
                class("a", "2026-01-02T00:00:00Z", "true"),
                class("newest", "2026-01-03T00:00:00Z", "false"),
            ],
        )]);
        for (mut ingress, expected) in [
            (json!({"spec": {}}), json!("a")),
            (json!({"spec": {"ingressClassName": "own"}}), json!("own")),
            (
                json!({"metadata": {"annotations": {CLASS_ANNOTATION: "x"}}, "spec": {}}),
                Value::Null,
            ),
        ] {
            admit(&mut ingress, None, &objects.admission()).unwrap();
            assert_eq!(ingress["spec"]["ingressClassName"], expected);
        }
    }

    #[test]
    fn class_annotation_and_non_standard_ips_produce_warnings() {
        let old = json!({"metadata": {"annotations": {CLASS_ANNOTATION: "x"}}});
        assert_eq!(
            warnings(&old, None),
            ["annotation \"kubernetes.io/ingress.class\" is deprecated, please use \
              'spec.ingressClassName' instead"]
        );
        let mut new = old.clone();
        new["status"] = json!({"loadBalancer": {"ingress": [{"ip": "1.2.3.04"}]}});
        assert!(
            warnings(&new, Some(&old))[0].starts_with("status.loadBalancer.ingress[0].ip: non-")
        );
    }

    #[test]
    fn row_shows_hosts_and_addresses() {
        let mut ingress = created(
            &KIND,
            &json!({"spec": {"ingressClassName": "nginx", "tls": [{}], "rules": [
                {"host": "a"}, {"host": "b"}, {}, {"host": "c"}, {"host": "d"},
            ]}}),
        );
        ingress["status"] = json!({"loadBalancer": {"ingress": [
            {"hostname": "lb.example"}, {"ip": "10.0.0.1"}, {"ip": "10.0.0.1"},
        ]}});
        assert_eq!(
            KIND.row(&ingress, 0)[1..5],
            ["nginx", "a,b,c + 2 more...", "10.0.0.1,lb.example", "80, 443"]
        );
        let plain = json!({"metadata": {"name": "x"}, "spec": {}});
        assert_eq!(KIND.row(&plain, 0)[1..5], ["<none>", "*", "", "80"]);
    }
}
