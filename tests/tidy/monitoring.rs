//! Checks that the dashboard and the alerts only use metrics that exist.

use std::collections::BTreeSet;
use std::fs;

use kontiki_base::metrics::CATALOG;
use serde_json::Value;

use crate::root;

const PREFIX: &str = "kontiki_";

/// The metric names in a text, without their prefix.
fn named(text: &str) -> BTreeSet<String> {
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let words = text.split(|c| !is_name(c));
    words.filter_map(|word| word.strip_prefix(PREFIX)).map(str::to_owned).collect()
}

#[test]
fn dashboard_and_alerts_use_existing_metrics() {
    let folder = root().join("docs/monitoring");
    let dashboard = fs::read_to_string(folder.join("dashboard.json")).unwrap();
    let panels: Value = serde_json::from_str(&dashboard).unwrap();
    assert!(panels["panels"].as_array().unwrap().len() > 10);
    let alerts = fs::read_to_string(folder.join("alerts.yaml")).unwrap();
    let rules: Value = serde_saphyr::from_str(&alerts).unwrap();
    let rules = rules["groups"][0]["rules"].as_array().unwrap();
    assert!(rules.len() > 5);
    for rule in rules {
        let fields = [&rule["alert"], &rule["expr"], &rule["annotations"]["summary"]];
        assert!(fields.iter().all(|text| text.is_string()), "{rule}");
    }
    let computed =
        fs::read_to_string(root().join("crates/control-plane/health-monitor/src/metrics.rs"));
    let mut known = named(&computed.unwrap());
    known.extend(CATALOG.iter().map(|(name, _, _)| (*name).to_owned()));
    for text in [dashboard, alerts] {
        let named = named(&text);
        assert!(named.len() > 5, "{named:?}");
        let unknown: Vec<_> = named.difference(&known).collect();
        assert!(unknown.is_empty(), "no such metrics: {unknown:?}");
    }
}
