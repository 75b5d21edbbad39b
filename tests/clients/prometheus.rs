//! Checks the metrics, and the alerts and dashboard in `docs/monitoring`, with promtool.
//!
//! `scripts/test` installs promtool and sets `KONTIKI_PROMTOOL`.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use kontiki_base::metrics::METRICS;
use kontiki_tests::repo_root;
use serde_json::{Value, json};

/// Runs promtool and asserts that it succeeds.
pub fn promtool(args: &[&str], file: Option<&Path>, input: &str) {
    let program = std::env::var("KONTIKI_PROMTOOL").unwrap_or_else(|_| "promtool".to_owned());
    let mut process = Command::new(program)
        .args(args)
        .args(file)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("failed to start promtool; scripts/test installs it");
    let mut stdin = process.stdin.take().unwrap();
    stdin.write_all(input.as_bytes()).unwrap();
    drop(stdin);
    let output = process.wait_with_output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    assert!(output.status.success(), "{args:?}:\n{text}");
}

#[test]
fn every_alert_has_a_passing_rule_test() {
    let alerts = repo_root().join("docs/monitoring/alerts.yaml");
    promtool(&["check", "rules"], Some(&alerts), "");
    let cases = repo_root().join("tests/clients/alerts.yaml");
    promtool(&["test", "rules"], Some(&cases), "");
    let read = |path: &Path| -> Value {
        serde_saphyr::from_str(&std::fs::read_to_string(path).unwrap()).unwrap()
    };
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let rules = read(&alerts)["groups"][0]["rules"].clone();
    let defined: BTreeSet<_> =
        rules.as_array().unwrap().iter().map(|it| text(&it["alert"])).collect();
    let cases = read(&cases)["tests"].clone();
    let cases = cases.as_array().unwrap().iter();
    let fired = cases
        .flat_map(|case| case["alert_rule_test"].as_array().unwrap())
        .filter(|expected| expected.get("exp_alerts").is_some());
    let fired: BTreeSet<_> = fired.map(|it| text(&it["alertname"])).collect();
    assert_eq!(defined, fired, "every alert needs a test in which it fires");
}

#[test]
fn dashboard_is_importable_and_its_queries_parse() {
    let file = std::fs::read_to_string(repo_root().join("docs/monitoring/dashboard.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&file).unwrap();
    // Schema 36 is the first in which panels refer to their data source this way.
    assert!(dashboard["schemaVersion"].as_u64().unwrap() >= 36);
    let variable = &dashboard["templating"]["list"][0];
    assert_eq!(
        (&variable["name"], &variable["type"], &variable["query"]),
        (&json!("datasource"), &json!("datasource"), &json!("prometheus"))
    );
    let source = json!({"type": "prometheus", "uid": "${datasource}"});
    let mut ids = BTreeSet::new();
    let mut positions = BTreeSet::new();
    let mut rules = Vec::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        assert_eq!(panel["datasource"], source, "{panel}");
        assert!(panel["title"].is_string() && panel["type"].is_string());
        let id = panel["id"].as_u64().unwrap();
        let position = &panel["gridPos"];
        assert!(ids.insert(id) && positions.insert(position.to_string()), "{panel}");
        for target in panel["targets"].as_array().unwrap() {
            let name = format!("panel{id}:{}", target["refId"].as_str().unwrap());
            rules.push(json!({"record": name, "expr": target["expr"]}));
        }
    }
    // Queries are checked as the expressions of rules; JSON is YAML too.
    let rules = json!({"groups": [{"name": "dashboard", "rules": rules}]});
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("rules.yaml");
    std::fs::write(&file, rules.to_string()).unwrap();
    promtool(&["check", "rules"], Some(&file), "");
}

#[test]
fn metrics_pass_promtool() {
    promtool(&["check", "metrics"], None, &METRICS.render());
}
