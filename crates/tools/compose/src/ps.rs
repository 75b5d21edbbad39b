//! Lists the containers of a project, with their states and published ports.

use anyhow::Result;
use kontiki_apimachinery::time;
use kontiki_base::clock::SystemClock;
use kontiki_client::json::{items, text};
use kontiki_io::output;
use serde::Serialize;
use serde_json::Value;

use crate::cluster::{Cluster, Replica};
use crate::names::{NAME, label_of, name_of};
use crate::progress::why_unscheduled;

/// A line names at most this many ports.
const MAX_SHOWN_PORTS: usize = 12;

/// One container.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Row {
    pub service: String,
    pub pod: String,
    image: String,
    node: String,
    /// `pending`, `running`, `restarting`, `exited` or `removing`.
    state: &'static str,
    /// The state for people, with its age, health or cause.
    status: String,
    /// Such as `127.0.0.1:8080->80/tcp`.
    ports: Vec<String>,
}

/// The containers of these services, or of all if none is named. Those that have ended for good are only listed with `all`.
pub async fn list(cluster: &Cluster, services: &[String], all: bool) -> Result<Vec<Row>> {
    let now_ms = SystemClock::shared().unix_ms();
    let row = |replica: &Replica| {
        let container = replica.entry("spec", "containers");
        let own = cluster.existing.own.iter();
        let own =
            own.filter(|it| it["kind"] == "Service" && label_of(it, NAME) == replica.container);
        let (state, status) = state(replica, now_ms);
        Row {
            service: replica.service.clone(),
            pod: name_of(&replica.pod).to_owned(),
            image: text(&container["image"]).to_owned(),
            node: text(&replica.pod["spec"]["nodeName"]).to_owned(),
            state,
            status,
            ports: ports(container, own),
        }
    };
    let replicas = cluster.replicas(services).await?;
    Ok(replicas.iter().map(row).filter(|it| all || it.state != "exited").collect())
}

pub fn print(rows: &[Row]) {
    let cells = |row: &Row| {
        let cells = [&row.service, &row.pod, &row.image, &row.status, &summary(&row.ports)];
        cells.map(String::clone).to_vec()
    };
    let rows: Vec<_> = rows.iter().map(cells).collect();
    output::table(&["SERVICE", "POD", "IMAGE", "STATUS", "PORTS"], &rows);
}

fn state(replica: &Replica, now_ms: u64) -> (&'static str, String) {
    let (pod, status) = (&replica.pod, replica.status());
    let (state, last) = (&status["state"], &status["lastState"]["terminated"]);
    let age = |time: &Value| time::age(Some(time), now_ms);
    let has_ended = matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed");
    if pod["metadata"]["deletionTimestamp"].is_string() {
        ("removing", "Stopping".to_owned())
    } else if let Some(running) = state.get("running") {
        let is_checked = replica.entry("spec", "containers")["readinessProbe"].is_object();
        let health = match (is_checked, status["ready"] == true) {
            (false, true) => "",
            (true, true) => " (healthy)",
            // Without a probe in the pod, this is the result of the image's health check.
            (_, false) => " (not healthy)",
        };
        ("running", format!("Up {}{health}", age(&running["startedAt"])))
    } else if let Some(ended) = state.get("terminated").filter(|_| has_ended) {
        ("exited", format!("Exited ({}) {} ago", ended["exitCode"], age(&ended["finishedAt"])))
    } else if has_ended {
        ("exited", format!("Failed: {}", text(&pod["status"]["message"])))
    } else if let Some(ended) = state.get("terminated").or(last.is_object().then_some(last)) {
        (
            "restarting",
            format!("Restarting ({}) {} ago", ended["exitCode"], age(&ended["finishedAt"])),
        )
    } else {
        let reason = why_unscheduled(pod).or(state["waiting"]["reason"].as_str());
        ("pending", format!("Pending: {}", reason.unwrap_or("starting")))
    }
}

/// Whether the ports of a Service are open on the nodes. The status may still be that of other ports.
pub(crate) fn is_open(service: &Value) -> bool {
    let address = &service["status"]["loadBalancer"]["ingress"][0];
    let is_held = |port: &Value| {
        let held = address["ports"].as_array();
        held.is_none_or(|held| held.iter().any(|it| it["port"] == port["port"]))
    };
    service["spec"]["type"] == "NodePort"
        || address.is_object() && items(&service["spec"]["ports"]).iter().all(is_held)
}

/// The open ports of a container and of its Services.
pub(crate) fn ports<'a>(
    container: &Value,
    services: impl IntoIterator<Item = &'a Value>,
) -> Vec<String> {
    let line = |address: &Value, number: &Value, target: &Value, port: &Value| {
        let protocol = text(&port["protocol"]).to_ascii_lowercase();
        match address.as_str().unwrap_or("0.0.0.0") {
            ip if ip.contains(':') => format!("[{ip}]:{number}->{target}/{protocol}"),
            ip => format!("{ip}:{number}->{target}/{protocol}"),
        }
    };
    let on_host = items(&container["ports"]).iter().filter(|it| it["hostPort"].is_number());
    let mut lines: Vec<String> =
        on_host.map(|it| line(&it["hostIP"], &it["hostPort"], &it["containerPort"], it)).collect();
    for service in services.into_iter().filter(|it| is_open(it)) {
        let address = &service["status"]["loadBalancer"]["ingress"][0]["ip"];
        let field = if service["spec"]["type"] == "NodePort" { "nodePort" } else { "port" };
        let ports = items(&service["spec"]["ports"]).iter();
        lines.extend(ports.map(|it| line(address, &it[field], &it["targetPort"], it)));
    }
    lines
}

pub(crate) fn summary(ports: &[String]) -> String {
    match ports.split_at_checked(MAX_SHOWN_PORTS) {
        Some((shown, rest)) if !rest.is_empty() => {
            format!("{} and {} more", shown.join(", "), rest.len())
        }
        _ => ports.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_open_ports_are_listed() {
        let container = json!({"ports": [
            {"containerPort": 80, "protocol": "TCP"},
            {"containerPort": 53, "protocol": "UDP", "hostIP": "127.0.0.1", "hostPort": 5353},
        ]});
        let service = |port: u16| {
            json!({"spec": {"ports": [{"port": port, "targetPort": 80, "protocol": "TCP"}]},
                "status": {"loadBalancer": {"ingress": [{"ip": "fd00::1", "ports": [{"port": 8080}]}]}}})
        };
        assert_eq!(
            ports(&container, &[service(8080), service(9090)]),
            ["127.0.0.1:5353->53/udp", "[fd00::1]:8080->80/tcp"]
        );
    }
}
