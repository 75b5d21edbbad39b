//! ServiceCIDR (upstream `ValidateServiceCIDR`).

use k8s_openapi::api::networking::v1::{ServiceCIDR, ServiceCIDRSpec};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, to_value};
use kontiki_apimachinery::ip;
use kontiki_apimachinery::json::decode;
use kontiki_apimachinery::meta::StatusMetadata;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use serde_json::Value;

use crate::validation::{SPEC, decode_new, decode_old, invalid_row};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "servicecidr",
    namespaced: false,
    subresources: &[Subresource::Status],
    status_metadata: StatusMetadata::Unchanged,
    columns: &[
        Column::NAME,
        Column::text(
            "CIDRs",
            "CIDRs defines the IP blocks in CIDR notation (e.g. \"192.168.0.0/24\" or \"2001:db8::/64\") from which \
             to assign service cluster IPs. Max of two CIDRs is allowed, one of each IP family. This field is \
             immutable.",
        ),
        Column::AGE,
    ],
    hooks: Hooks { validate, row, ..Hooks::NONE },
    ..BuiltIn::new::<ServiceCIDR>()
});

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    const IMMUTABLE: &str = "field is immutable";
    let mut errors = Errors::default();
    let Some(new) = decode_new::<Vec<String>>(&mut errors, new, old, "/spec/cidrs") else {
        return errors.0;
    };
    let path = SPEC.child("cidrs");
    let Some(old) = old.and_then(|old| decode_old::<Vec<String>>(old, "/spec/cidrs")) else {
        validate_cidrs(&mut errors, &new);
        return errors.0;
    };
    match (old.len(), new.len()) {
        (old_len, new_len) if old_len == new_len || (old_len, new_len) == (1, 2) => {
            for (i, (old, new)) in old.iter().zip(&new).enumerate() {
                if old != new {
                    errors.invalid(path.index(i), new.as_str(), IMMUTABLE);
                }
            }
            // A CIDR of the other family may be added later.
            if old_len != new_len {
                validate_cidrs(&mut errors, &new);
            }
        }
        _ => errors.invalid(path, new, IMMUTABLE),
    }
    errors.0
}

fn validate_cidrs(errors: &mut Errors, networks: &[String]) {
    let path = SPEC.child("cidrs");
    match networks.len() {
        0 => {
            errors.required(path, "at least one CIDR required");
            return;
        }
        1 | 2 => {}
        _ => {
            let spec = ServiceCIDRSpec { cidrs: Some(networks.to_vec()) };
            errors.invalid(path, to_value(&spec), "may only hold up to 2 values");
            return;
        }
    }
    for (i, network) in networks.iter().enumerate() {
        errors.check(path.index(i), network, ip::validate_strict_cidr);
    }
    if let [one, other] = networks
        && let (Some(one), Some(other)) = (ip::parse_cidr(one), ip::parse_cidr(other))
        && one.addr().is_ipv4() == other.addr().is_ipv4()
    {
        let detail = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
        errors.invalid(path, networks, detail);
    }
}

fn row(cidr: &Value, _: u64) -> Vec<Value> {
    let Ok(spec) = decode::<ServiceCIDRSpec>(cidr.get("spec")) else {
        return invalid_row(&KIND);
    };
    vec![spec.cidrs.or_empty().join(",").into()]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, check_updates, created};

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        let cidr = json!({"spec": {"cidrs": ["10.96.0.0/16"]}});
        check_creates(&KIND, &cidr, &[
            ("/spec/cidrs", json!([]), "spec.cidrs: Required value: at least one CIDR required"),
            ("/spec/cidrs", json!(["10.96.0.0/16", "::/64", "10.0.0.0/8"]),
             "spec.cidrs: Invalid value: {\"cidrs\":[\"10.96.0.0/16\",\"::/64\",\"10.0.0.0/8\"]}: may only \
              hold up to 2 values"),
            ("/spec/cidrs/0", json!("10.96.0.1/16"),
             "spec.cidrs[0]: Invalid value: \"10.96.0.1/16\": must not have bits set beyond the prefix length"),
            ("/spec/cidrs", json!(["10.96.0.0/16", "10.97.0.0/16"]),
             "spec.cidrs: Invalid value: [\"10.96.0.0/16\",\"10.97.0.0/16\"]: may specify no more than one IP \
              for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64"),
        ]);
        check_updates(&KIND, &cidr, &[
            ("/spec/cidrs/0", json!("10.97.0.0/16"), "spec.cidrs[0]: Invalid value: \"10.97.0.0/16\": field is immutable"),
            ("/spec/cidrs", json!(["10.96.0.0/16", "2001:db8::/112"]), ""),
            ("/spec/cidrs", json!([]), "spec.cidrs: Invalid value: []: field is immutable"),
        ]);
        assert_eq!(KIND.row(&created(&KIND, &cidr), 0)[1], "10.96.0.0/16");
    }
}
