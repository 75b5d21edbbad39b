//! Lists the containers of a project, with their states and published ports.

use anyhow::Result;
use k8s_openapi::api::core::v1::{ContainerPort, ContainerStateTerminated, Service, ServicePort};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::pod::{HasPhase as _, node_name};
use kontiki_base::clock::SystemClock;
use kontiki_client::pod_problems::why_unscheduled;
use kontiki_client::typed::{
    age, external_address, last_terminated, name_of, running, service_ports, service_type,
    terminated, waiting,
};
use kontiki_io::output;
use serde::Serialize;
use serde_json::{Value, json};

use crate::cluster::{Cluster, Replica, is_named};
use crate::fields::label;
use crate::images::name_in_file;
use crate::names::NAME;
use crate::progress::is_held;
use crate::schedule;
use crate::workload::{Kind, Record, Workload};

/// A line names at most this many ports.
const MAX_SHOWN_PORTS: usize = 12;

/// One container, or the schedule of a task. A schedule has no pod.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Row {
    pub service: String,
    pub pod: String,
    image: String,
    node: String,
    /// `pending`, `running`, `restarting`, `exited`, `removing` or `scheduled`.
    pub state: &'static str,
    /// The state for people, with its age, health or cause.
    status: String,
    /// Such as `127.0.0.1:8080->80/tcp`.
    ports: Vec<String>,
}

/// The containers of these services, or of all if none is named. Those that are stopped or have
/// exited are only listed with `all`.
pub async fn list(cluster: &Cluster, services: &[String], all: bool) -> Result<Vec<Row>> {
    let now_ms = SystemClock::shared().unix_ms();
    let row = |replica: &Replica| {
        let container = replica.spec();
        let declared = container.map(|it| it.ports.or_empty()).unwrap_or_default();
        let own = cluster
            .existing
            .services
            .iter()
            .filter(|it| label(&it.metadata, NAME) == replica.container);
        let (state, status) = state(replica, now_ms);
        Row {
            service: replica.service.clone(),
            pod: name_of(&replica.pod).to_owned(),
            image: container.map_or_else(String::new, |it| name_in_file(&replica.pod.metadata, it)),
            node: node_name(&replica.pod).unwrap_or_default().to_owned(),
            state,
            status,
            ports: if state == "exited" { Vec::new() } else { ports(declared, own) },
        }
    };
    let replicas = cluster.replicas(services).await?;
    let schedules = cluster.existing.workloads.iter().flat_map(|it| schedule_rows(it, now_ms));
    let mut rows = Vec::from_iter(schedules);
    rows.retain(|row| services.is_empty() || services.iter().any(|it| is_named(&row.service, it)));
    rows.extend(replicas.iter().map(row));
    rows.retain(|it| all || it.state != "exited");
    rows.sort_by(|left, right| left.service.cmp(&right.service));
    Ok(rows)
}

/// A row for each service of a scheduled task. A stopped task counts as exited.
fn schedule_rows(workload: &Workload, now_ms: u64) -> Vec<Row> {
    let Kind::CronJob(spec, status) = &workload.kind else { return Vec::new() };
    let mut services = Record::of(workload).services;
    let pod = workload.template().metadata.clone().unwrap_or_default();
    let rows = workload.containers().iter().filter_map(|container| {
        Some(Row {
            service: services.remove(&container.name)?,
            pod: String::new(),
            image: name_in_file(&pod, container),
            node: String::new(),
            state: if spec.suspend == Some(true) { "exited" } else { "scheduled" },
            status: schedule::describe(spec, status, now_ms),
            ports: Vec::new(),
        })
    });
    rows.collect()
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
    let pod = &replica.pod;
    let status = replica.status();
    let exit = status.and_then(terminated);
    let last_exit = status.and_then(last_terminated);
    let describe = |exit: &ContainerStateTerminated| {
        format!("({}) {} ago", exit.exit_code, age(exit.finished_at.as_ref(), now_ms))
    };
    let has_ended = pod.phase().is_terminal();
    if pod.metadata.deletion_timestamp.is_some() {
        ("removing", "Stopping".to_owned())
    } else if let Some(run) = status.and_then(running) {
        let is_checked = replica.spec().is_some_and(|it| it.readiness_probe.is_some());
        let health = match (is_checked, status.is_some_and(|it| it.ready)) {
            (false, true) => "",
            (true, true) => " (healthy)",
            // Without a probe in the pod, this is the result of the image's health check.
            (_, false) => " (not healthy)",
        };
        ("running", format!("Up {}{health}", age(run.started_at.as_ref(), now_ms)))
    } else if has_ended && let Some(exit) = exit {
        ("exited", format!("Exited {}", describe(exit)))
    } else if status.is_some_and(is_held) {
        let exited = last_exit.map(|exit| format!("Exited {}", describe(exit)));
        ("exited", exited.unwrap_or_else(|| "Created".to_owned()))
    } else if has_ended {
        let message = pod.status.as_ref().map_or("", |it| it.message.or_empty());
        ("exited", format!("Failed: {message}"))
    } else if let Some(exit) = exit.or(last_exit) {
        ("restarting", format!("Restarting {}", describe(exit)))
    } else {
        let reason = status.and_then(waiting).and_then(|it| it.reason.as_deref());
        ("pending", format!("Pending: {}", why_unscheduled(pod).or(reason).unwrap_or("starting")))
    }
}

/// Whether the ports of a Service are open on the nodes. The status may still be that of other
/// ports.
pub(crate) fn is_open(service: &Service) -> bool {
    let address = external_address(service);
    let is_held = |port: &ServicePort| {
        let held = address.and_then(|it| it.ports.as_ref());
        held.is_none_or(|held| held.iter().any(|it| it.port == port.port))
    };
    service_type(service) == "NodePort"
        || address.is_some() && service_ports(service).iter().all(is_held)
}

/// The open ports among those that a container declares, and those of its Services.
pub(crate) fn ports<'a>(
    declared: &[ContainerPort],
    services: impl IntoIterator<Item = &'a Service>,
) -> Vec<String> {
    let line = |address: Option<&str>, number: i32, target: Value, protocol: &str| {
        let protocol = protocol.to_ascii_lowercase();
        match address.unwrap_or("0.0.0.0") {
            ip if ip.contains(':') => format!("[{ip}]:{number}->{target}/{protocol}"),
            ip => format!("{ip}:{number}->{target}/{protocol}"),
        }
    };
    let mut lines = Vec::new();
    for port in declared {
        if let Some(number) = port.host_port {
            let target = json!(port.container_port);
            lines.push(line(port.host_ip.as_deref(), number, target, port.protocol.or_empty()));
        }
    }
    for service in services.into_iter().filter(|it| is_open(it)) {
        let address = external_address(service).and_then(|it| it.ip.as_deref());
        for port in service_ports(service) {
            let number = match service_type(service) {
                "NodePort" => port.node_port.unwrap_or(0),
                _ => port.port,
            };
            lines.push(line(address, number, json!(port.target_port), port.protocol.or_empty()));
        }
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
    use kontiki_client::typed::Decode as _;

    use super::*;

    #[test]
    fn only_open_ports_are_listed() {
        let declared = [
            json!({"containerPort": 80, "protocol": "TCP"}),
            json!({"containerPort": 53, "protocol": "UDP", "hostIP": "127.0.0.1", "hostPort": 5353}),
        ];
        let declared = declared.map(|port| ContainerPort::decode(&port).unwrap());
        let service = |port: u16| {
            let service = json!({"spec": {"ports": [{"port": port, "targetPort": 80, "protocol": "TCP"}]},
                "status": {"loadBalancer": {"ingress": [{"ip": "fd00::1", "ports": [{"port": 8080}]}]}}});
            Service::decode(&service).unwrap()
        };
        assert_eq!(
            ports(&declared, &[service(8080), service(9090)]),
            ["127.0.0.1:5353->53/udp", "[fd00::1]:8080->80/tcp"]
        );
    }
}
