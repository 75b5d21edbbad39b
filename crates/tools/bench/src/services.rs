//! How fast a node programs Services: 10,000 with five endpoints each at once, and then single
//! endpoint changes.
//!
//! Runs as root in its own network namespace, without a cluster.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_network::linux::Linux;
use kontiki_network::{
    Change, Endpoint, NodeNetwork, PodNetwork as _, Port, Protocol, Service, ServiceName, Target,
};
use nix::sched::{CloneFlags, unshare};
use tokio::time::Instant;

use super::params::InProcess;
use super::report::latency_stats;

/// Endpoints of each Service.
const ENDPOINTS: usize = 5;
/// Single changes that are measured.
const CHANGES: usize = 200;

/// `--count` is the number of Services.
pub const BENCH: InProcess = InProcess {
    name: "services",
    default_count: 10_000,
    run: |processes, count| {
        let meter = processes.meter();
        let (first, changes) = in_network_namespace(count)?;
        let first = vec![("services", count as f64), ("seconds", first.as_secs_f64())];
        Ok(meter
            .finish(count + changes.len())
            .with("all of them", first)
            .with("one endpoint", latency_stats(changes)))
    },
};

/// Runs on a separate thread, because `unshare` moves the calling thread out of the host's network
/// namespace for good.
fn in_network_namespace(n_services: usize) -> Result<(Duration, Vec<Duration>)> {
    let thread = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET).context("creating a network namespace needs root")?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(measure(n_services))
    });
    thread.join().map_err(|_panic| anyhow::anyhow!("the benchmark thread panicked"))?
}

/// Returns the duration of the initial sync, and of each change.
async fn measure(n_services: usize) -> Result<(Duration, Vec<Duration>)> {
    let network = Linux::new("bench", "node", 1500, None);
    network
        .configure(NodeNetwork {
            pod_cidr: "10.244.0.0/24".parse()?,
            cluster_cidr: "10.128.0.0/9".parse()?,
            service_cidr: "10.96.0.0/12".parse()?,
            dns_ip: Ipv4Addr::new(10, 96, 0, 10),
            domain: "cluster.local".to_owned(),
            node_ip: Ipv4Addr::LOCALHOST,
            peers: Vec::new(),
            ipv6: None,
        })
        .await?;
    let all: Vec<Change> = (0..n_services).map(|idx| service(idx, 0)).collect();
    let started = Instant::now();
    network.apply_services(true, all, Vec::new()).await?;
    let first = started.elapsed();
    let mut changes = Vec::new();
    for idx in 0..CHANGES {
        let change = service(idx * 7 % n_services, 1);
        let started = Instant::now();
        network.apply_services(false, vec![change], Vec::new()).await?;
        changes.push(started.elapsed());
    }
    Ok((first, changes))
}

/// Service number `idx`. Its first endpoint depends on `version`.
fn service(idx: usize, version: usize) -> Change {
    let name = ServiceName { namespace: "bench".to_owned(), name: format!("service-{idx}") };
    let address = |base: [u8; 4], offset: usize| {
        Ipv4Addr::from(u32::from(Ipv4Addr::from(base)) + offset as u32)
    };
    let ip = |nth: usize| {
        let shift = if nth == 0 { version << 20 } else { 0 };
        address([10, 128, 0, 2], idx * ENDPOINTS + nth + shift)
    };
    let endpoint = |nth| Endpoint {
        ip: ip(nth),
        port: 8080,
        ready: true,
        serving: true,
        terminating: false,
        local: false,
        near: true,
    };
    let service = Service {
        name: name.clone(),
        target: Target::Virtual(address([10, 96, 1, 0], idx)),
        ingress_ips: Vec::new(),
        ingress_ports: None,
        ingress_sources: Vec::new(),
        external_ips: Vec::new(),
        health_check_port: None,
        affinity: None,
        internal_local: false,
        external_local: false,
        ports: vec![Port {
            name: String::new(),
            protocol: Protocol::Tcp,
            port: 80,
            node_port: None,
            endpoints: (0..ENDPOINTS).map(endpoint).collect(),
        }],
    };
    (name, Some(service))
}
