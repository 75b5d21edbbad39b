//! The table cell with an autoscaler's metrics: current value and target of the first two, and the
//! number of others.

use kontiki_apimachinery::json::{list, text};
use serde_json::Value;

/// The number of metrics shown in full.
const MAX_SHOWN: usize = 2;

/// Formats the cell, for example `cpu: 20%/50%, 3/10 + 1 more...`.
pub fn targets(object: &Value) -> String {
    let metrics = list(object, "/spec/metrics");
    if metrics.is_empty() {
        return "<none>".to_owned();
    }
    let statuses = list(object, "/status/currentMetrics");
    let shown = metrics.iter().enumerate().take(MAX_SHOWN);
    let cells: Vec<String> =
        shown.map(|(i, metric)| target(metric, statuses.get(i).unwrap_or(&Value::Null))).collect();
    let cells = cells.join(", ");
    match metrics.len().saturating_sub(MAX_SHOWN) {
        0 => cells,
        more => format!("{cells} + {more} more..."),
    }
}

fn target(metric: &Value, status: &Value) -> String {
    let (source, is_resource) = match text(metric, "/type") {
        "External" => ("external", false),
        "Object" => ("object", false),
        "Pods" => ("pods", false),
        "Resource" => ("resource", true),
        "ContainerResource" => ("containerResource", true),
        _ => return "<unknown type>".to_owned(),
    };
    let target = &metric[source]["target"];
    let current = &status[source]["current"];
    let quantity = |part: &Value, field: &str| part[field].as_str().map(str::to_owned);
    let percent =
        |part: &Value| part["averageUtilization"].as_i64().map(|percent| format!("{percent}%"));
    let or_unknown = |text: Option<String>| text.unwrap_or_else(|| "<unknown>".to_owned());
    let average = quantity(target, "averageValue");
    if is_resource {
        let name = text(&metric[source], "/name");
        let (current, target) = match average {
            Some(target) => (or_unknown(quantity(current, "averageValue")), target),
            None => {
                let target = percent(target).unwrap_or_else(|| "<auto>".to_owned());
                (or_unknown(percent(current)), target)
            }
        };
        return format!("{name}: {current}/{target}");
    }
    match average {
        Some(target) => {
            let suffix = if source == "pods" { "" } else { " (avg)" };
            let current = or_unknown(quantity(current, "averageValue"));
            format!("{current}/{target}{suffix}")
        }
        None => {
            let current = or_unknown(quantity(current, "value"));
            format!("{current}/{}", quantity(target, "value").unwrap_or_default())
        }
    }
}
