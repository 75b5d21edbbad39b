//! A realistic cluster under steady rollouts, and its recovery from the loss of the leader. Needs a
//! cluster of `kontiki up` without nodes.
//!
//! The pods start before the Services exist, on nodes that share connections and do not subscribe
//! to the network feed. Only then do the nodes connect as real ones do, because otherwise every
//! node would receive every pod start.

mod add_ons;
mod health_checks;
mod large_owners;
mod memory;
mod recovery;
mod removals;
mod rollouts;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_local::layout::Layout;
use tokio::time::{Instant, sleep_until, timeout_at};

use self::add_ons::AddOns;
use self::large_owners::LargeOwners;
use self::memory::Trend;
use self::rollouts::Rollouts;
use crate::informer::{self, InformerCounters};
use crate::memory::{MIN_HISTORY, SETTLE_TIME, history, settle};
use crate::params::{Bench, BenchParams};
use crate::progress::{Progress, drain, wait_for};
use crate::replicas::Replicas;
use crate::report::{Results, Row, latency_stats, line};
use crate::runtime::scheduling_delays;
use crate::simulated::{Behaviour, Fleet, Link, wait_until_running};
use crate::usage::CpuGauge;
use crate::workloads::{PODS_PER_DEPLOYMENT, Workloads};
use crate::{events, reconfigure, simulated, sites};

/// `--count` is the number of pods.
pub const BENCH: Bench =
    Bench::new("cluster", DEFAULT_COUNT, |load| Box::pin(run_bench(load))).with_own_nodes();

const DEFAULT_COUNT: usize = 150_000;
const NODES: usize = 5000;
const SERVICES: usize = 10_000;
const POLICIES: usize = 500;
const INFORMERS: usize = 10;
const SERVICES_PER_INGRESS: usize = 5;
const STARTS_PER_SECOND: u32 = 100;
const DURATION_S: usize = 600;
const APPS_PER_NAMESPACE: usize = 100;
/// The store quota needed per pod, including its share of the other objects.
const QUOTA_BYTES_PER_POD: usize = 12 << 10;
/// The store quota needed for an Ingress and its Secret.
const QUOTA_BYTES_PER_INGRESS: usize = 8 << 10;
/// The store quota needed so that the Events of one pod's start and stop fit into the allowance for
/// Events.
const QUOTA_BYTES_PER_START: usize = 16 << 10;
/// Samples of the replicas' memory and term during the steady rollouts.
const SAMPLES: u32 = 120;
/// After the last rollout, outstanding Events and endpoints count as lost once none has arrived for
/// this long.
const PATIENCE: Duration = Duration::from_secs(10);
/// The report warns if the measured rate of pod starts is below this fraction of the requested
/// rate.
const MIN_REACHED_FRACTION: f64 = 0.95;

struct Cluster<'a> {
    load: &'a BenchParams,
    layout: &'a Layout,
    replicas: Replicas,
    workloads: Workloads,
    owners: LargeOwners<'a>,
    add_ons: AddOns<'a>,
    n_nodes: usize,
    n_ingresses: usize,
    n_informers: usize,
    duration: Duration,
    fleet: Fleet,
    informers: Arc<InformerCounters>,
    n_elections: AtomicU64,
    /// Events of starts and stops that have been stored since the rollouts began.
    n_stored_events: Arc<AtomicU64>,
    cpu: CpuGauge<'a>,
}

async fn run_bench(load: &BenchParams) -> Result<Results> {
    let cluster = Cluster::new(load).await?;
    let progress = Progress::new(|| cluster.figures());
    let results = cluster.run(&progress).await;
    let mut namespaces = cluster.workloads.namespaces();
    namespaces.extend(cluster.owners.namespaces());
    let revoked = cluster.add_ons.revoke_access().await;
    let results = results.map(|it| it.with_failure(revoked.err().map(|it| format!("{it:#}"))));
    cluster.fleet.finish(load, &progress, &namespaces, results).await
}

impl<'a> Cluster<'a> {
    async fn new(load: &'a BenchParams) -> Result<Self> {
        let layout = load.local_cluster("cluster")?;
        let replicas = Replicas::discover(&load.client).await?;
        ensure!(replicas.all().len() >= 3, "the cluster benchmark needs at least 3 replicas");
        let scale = load.scale;
        let n_pods = load.count;
        let n_nodes = scale.nodes.unwrap_or(NODES);
        let owners = LargeOwners::new(load, n_nodes);
        let add_ons = AddOns::new(load, &replicas, n_nodes, owners.add_on_namespace());
        simulated::raise_file_limit(n_nodes.saturating_add(add_ons.n_connections()))?;
        let n_services = scale.services.unwrap_or(SERVICES);
        let pods_per_node = (n_pods + owners.n_pods()).div_ceil(n_nodes);
        let n_apps = scale.deployments.unwrap_or(n_pods / PODS_PER_DEPLOYMENT);
        Ok(Self {
            load,
            layout,
            workloads: Workloads {
                prefix: load.namespace.clone(),
                apps_per_namespace: APPS_PER_NAMESPACE,
                n_pods,
                n_apps: n_apps.clamp(1, n_pods),
                n_services,
                n_policies: scale.policies.unwrap_or(POLICIES),
            },
            owners,
            add_ons,
            n_nodes,
            n_ingresses: scale.ingresses.unwrap_or(n_services.div_ceil(SERVICES_PER_INGRESS)),
            n_informers: scale.informers.unwrap_or(INFORMERS),
            duration: Duration::from_secs(scale.duration_s.unwrap_or(DURATION_S) as u64),
            fleet: Fleet::new(load, &replicas, pods_per_node)?,
            replicas,
            informers: Arc::default(),
            n_elections: AtomicU64::default(),
            n_stored_events: Arc::default(),
            cpu: load.processes.cpu_gauge(),
        })
    }

    fn figures(&self) -> String {
        format!(
            "{}; {} informers, {} relists; {}; {} elections; {} Events stored; {}; {}",
            self.fleet.figures(),
            read(&self.informers.n_synced),
            read(&self.informers.n_relists),
            self.add_ons.figures(),
            read(&self.n_elections),
            read(&self.n_stored_events),
            self.load.processes.describe_memory(),
            self.cpu.describe(),
        )
    }

    async fn run(&self, progress: &Progress<'_>) -> Result<Results> {
        let started = Instant::now();
        if let Some(ttl) = self.load.event_ttl {
            let restarting = reconfigure::set_event_ttl(self.layout, &self.replicas, ttl);
            progress.phase("setting event-ttl", restarting).await?;
        }
        let rate = self.load.rate.unwrap_or(STARTS_PER_SECOND);
        reconfigure::ensure_quota(self.layout, &self.replicas, self.quota_bytes(rate)).await?;
        let mut set_up = Vec::new();
        let mut record = |label: &'static str, row: Row| {
            progress.print(&line(label, &row));
            set_up.push((label, row));
        };
        let without_pods = self.start_pods(progress).await?;
        if !self.load.skips_memory {
            let per_pod = self.memory_per_pod(progress, &without_pods).await?;
            record("memory per bound pod", per_pod);
        }
        let creating = self.create_network();
        progress.phase("creating Services, NetworkPolicies and Ingresses", creating).await?;
        if self.load.skips_memory {
            self.connect_nodes(progress).await?;
        } else {
            let per_session = self.connect_and_measure_sessions(progress).await?;
            record("memory per session", per_session);
        }
        let servers = self.replicas.clients();
        let _informers = informer::start(&servers, self.n_informers, &self.informers);
        let n_synced = || async { Ok(read(&self.informers.n_synced)) };
        let syncing = wait_for("synced informers", self.n_informers as u64, n_synced);
        progress.phase("starting informers", syncing).await?;
        let _watches = progress.phase("starting the nodes' watches", self.add_ons.start()).await?;
        record("set-up", vec![("seconds", started.elapsed().as_secs_f64())]);

        self.fleet.set_behaviour(Behaviour::Complete);
        let rollouts = Rollouts::new(self.load, &self.workloads, rate);
        let rolling_out = Box::pin(self.roll_out_with_samples(&rollouts));
        let mut results =
            progress.phase("rolling out", rolling_out).await?.with("size", self.size());
        for (label, row) in set_up {
            results = results.with(label, row);
        }
        // The figures so far are worth having even if the cluster does not recover, or the clean-up
        // is interrupted.
        for text in results.lines() {
            progress.print(&text);
        }
        let results = match self.kill_leader(progress, &rollouts).await {
            Ok(row) => results.with("killed leader", row),
            Err(error) => results.with_failure(Some(format!("{error:#}"))),
        };
        Ok(results.with_failure(rollouts.first_failure()))
    }

    /// A quota with room for all objects, and for the Events that have not yet expired.
    fn quota_bytes(&self, starts_per_second: u32) -> usize {
        let lifetime = self.load.event_ttl.unwrap_or(Duration::MAX).min(self.duration);
        let n_starts = (lifetime * starts_per_second).as_secs() as usize;
        self.n_pods() * QUOTA_BYTES_PER_POD
            + self.n_ingresses * QUOTA_BYTES_PER_INGRESS
            + n_starts * QUOTA_BYTES_PER_START
    }

    /// The pods of all owners.
    fn n_pods(&self) -> usize {
        self.workloads.n_pods + self.owners.n_pods()
    }

    /// The relists of the informers of all pods, and of the nodes' watches.
    fn n_relists(&self) -> u64 {
        read(&self.informers.n_relists) + self.add_ons.n_relists()
    }

    fn size(&self) -> Row {
        let mut row = vec![
            ("nodes", self.n_nodes as f64),
            ("pods", self.workloads.n_pods as f64),
            ("deployments", self.workloads.n_apps as f64),
            ("services", self.workloads.n_services as f64),
            ("policies", self.workloads.n_policies as f64),
            ("informers", self.n_informers as f64),
            ("ingresses", self.n_ingresses as f64),
            ("watches", self.add_ons.n_watches() as f64),
        ];
        row.extend(self.owners.size());
        row
    }

    /// The memory of each replica once it is idle.
    async fn settled_memory(&self) -> memory::Sample {
        settle(SETTLE_TIME, self.n_pods()).await;
        self.memory()
    }

    fn memory(&self) -> memory::Sample {
        let resident = self.load.processes.resident();
        self.replicas
            .all()
            .iter()
            .filter_map(|replica| {
                let name = replica.process_name();
                let bytes = *resident.get(&name)?;
                Some((name, bytes))
            })
            .collect()
    }

    /// Returns the replicas' memory before the first pod.
    async fn start_pods(&self, progress: &Progress<'_>) -> Result<memory::Sample> {
        let load = self.load;
        let workloads = &self.workloads;
        self.fleet.set_behaviour(Behaviour::WithoutEvents);
        let attaching = self.fleet.attach(0..self.n_nodes, Link::Shared);
        progress.phase("registering nodes", attaching).await?;
        // New nodes have a taint until a controller has seen that they are ready.
        load.processes.wait_until_quiet().await;
        let before = self.memory();
        let starting = async {
            workloads.create_namespaces(load).await?;
            workloads.create_deployments(load, 0..workloads.n_apps).await?;
            self.owners.create().await?;
            wait_until_running(load, &self.fleet, self.n_pods()).await
        };
        progress.phase("starting pods", starting).await?;
        Ok(before)
    }

    /// The memory per pod, including its share of its owner, and of Events unless they have
    /// expired.
    async fn memory_per_pod(
        &self,
        progress: &Progress<'_>,
        before: &memory::Sample,
    ) -> Result<Row> {
        let load = self.load;
        // If Events and the watch history expired later, the freed memory would hide the sessions'
        // memory.
        let expiring = async {
            load.processes.wait_until_quiet().await;
            let expiry = load.event_ttl.unwrap_or_default() + MIN_HISTORY;
            settle(expiry.max(history(self.n_pods())), self.n_pods()).await;
            Ok(self.settled_memory().await)
        };
        let name = "waiting for the history of the pod starts to expire";
        let after = progress.phase(name, expiring).await?;
        let mut growth = memory::growth(before, &after);
        let leader = self.replicas.leader().await?.process_name();
        let on_leader = growth.remove(&leader).unwrap_or_default();
        let on_follower = growth.values().sum::<f64>() / growth.len().max(1) as f64;
        let n_pods = self.n_pods() as f64;
        Ok(vec![("leaderBytes", on_leader / n_pods), ("followerBytes", on_follower / n_pods)])
    }

    async fn create_network(&self) -> Result<()> {
        let load = self.load;
        let workloads = &self.workloads;
        workloads.create_services(load, 0..workloads.n_services).await?;
        workloads.create_policies(load, 0..workloads.n_policies).await?;
        sites::create_with_certificates(load, workloads, self.n_ingresses).await?;
        load.processes.wait_until_quiet().await;
        Ok(())
    }

    /// Gives each node its own connection.
    async fn connect_nodes(&self, progress: &Progress<'_>) -> Result<()> {
        let connecting = self.fleet.attach(0..self.n_nodes, Link::Real);
        progress.phase("connecting nodes", connecting).await
    }

    /// Returns the memory per session, compared with having no sessions at all.
    async fn connect_and_measure_sessions(&self, progress: &Progress<'_>) -> Result<Row> {
        let detaching = async {
            // The gap between heartbeats must stay well below the nodes' grace period of 40 s. It
            // consists of this pause, one heartbeat period before it, and one period in a replica's
            // queue after it.
            self.fleet.detach().await;
            let before = self.settled_memory().await;
            // Real sessions may take longer to open than the nodes' grace period, so sessions on
            // shared connections send heartbeats meanwhile.
            self.fleet.attach(0..self.n_nodes, Link::Shared).await?;
            Ok(before)
        };
        let before = progress.phase("measuring without sessions", detaching).await?;
        self.connect_nodes(progress).await?;
        let after = self.settled_memory().await;
        let growth: f64 = memory::growth(&before, &after).values().sum();
        Ok(vec![("bytes", growth / self.n_nodes as f64)])
    }

    /// Adds the latencies of endpoints to the results of the rollouts.
    async fn roll_out_with_samples(&self, rollouts: &Rollouts<'_>) -> Result<Results> {
        let job_pods = self.owners.running_job_pods().await?;
        self.fleet.propagation().enable(self.n_nodes);
        let measuring = async {
            let (results, failure, owners_failure, delays) = tokio::join!(
                self.roll_out(rollouts),
                self.sample_removals(),
                self.owners.churn(&job_pods, self.duration),
                scheduling_delays(self.duration)
            );
            let mut results = results?.with_failure(failure).with_failure(owners_failure);
            for (label, row) in self.fleet.propagation().finish(PATIENCE).await {
                results = results.with(label, row);
            }
            results = match self.owners.row(PATIENCE).await {
                Ok(row) => results.with("large owners", row),
                Err(error) => results.with_failure(Some(format!("{error:#}"))),
            };
            Ok(results.with("delay of the simulated nodes", latency_stats(delays?)))
        };
        tokio::select! {
            never = self.follow_slices() => match never {},
            results = measuring => results,
        }
    }

    /// Runs the steady rollouts, and waits for their last effects.
    async fn roll_out(&self, rollouts: &Rollouts<'_>) -> Result<Results> {
        let _counting = events::count_new(&self.load.client, &self.n_stored_events).await?;
        let nodes = self.fleet.counters();
        let n_started = read(&nodes.n_started);
        let n_lost = read(&nodes.n_lost_sessions);
        let n_starts = || read(&nodes.n_started) - n_started;
        let (term, n_shed) = self.term_and_shed_events().await?;
        let checks = health_checks::Reading::take(&self.replicas).await;
        let meter = self.load.processes.meter();
        let trend = tokio::select! {
            never = rollouts.run() => match never {},
            trend = self.sample(term) => trend,
        };
        let mut results = meter.finish(n_starts() as usize);
        // The requested rate is that of the rollouts alone.
        let n_in_time = n_starts().saturating_sub(self.owners.n_deleted());
        results = self.add_ons.report(results);
        // This fails after an election, or with an earlier release. Omit the row then, and keep the
        // other results.
        match async { checks?.cost_since().await }.await {
            Ok(row) => results = results.with("health checks", row),
            Err(error) => eprintln!("the cost of the health checks is unknown: {error:#}"),
        }
        let n_requested = || rollouts.n_requested() + self.owners.n_deleted();
        let n_unfinished = drain(PATIENCE, || n_requested().saturating_sub(n_starts())).await;
        // The scheduler adds one Event for each start.
        let n_reported = || read(&nodes.n_events) + n_starts();
        let n_stored = || read(&self.n_stored_events);
        let n_dropped = drain(PATIENCE, || n_reported().saturating_sub(n_stored())).await;
        let seconds = self.duration.as_secs_f64();
        let asked = f64::from(rollouts.starts_per_second);
        let reached = n_in_time as f64 / seconds;
        if reached < MIN_REACHED_FRACTION * asked {
            results = results.with_note(format!(
                "The cluster did not reach the requested rate: it started {reached:.0} pods per second, not {asked}."
            ));
        }
        let starts = vec![
            ("seconds", seconds),
            ("count", n_starts() as f64),
            ("perSecond", reached),
            ("requestedPerSecond", asked),
            ("unfinished", n_unfinished as f64),
        ];
        let mut disruptions = vec![
            ("relists", self.n_relists() as f64),
            ("lostSessions", (read(&nodes.n_lost_sessions) - n_lost) as f64),
            ("droppedEvents", n_dropped as f64),
        ];
        match self.term_and_shed_events().await {
            Ok((last_term, n_shed_now)) => {
                disruptions.push(("shedEvents", n_shed_now.saturating_sub(n_shed) as f64));
                disruptions.push(("elections", last_term.saturating_sub(term) as f64));
            }
            Err(error) => results = results.with_failure(Some(format!("{error:#}"))),
        }
        let traffic = vec![
            ("storedEvents", n_stored() as f64),
            ("informerEvents", read(&self.informers.n_events) as f64),
            ("tokens", read(&nodes.n_tokens) as f64),
        ];
        for (name, row) in trend.rows() {
            results = results.with(format!("memory of {name}"), row);
        }
        Ok(results.with("starts", starts).with("disruptions", disruptions).with("traffic", traffic))
    }

    /// The Raft term, and the number of Events that the replicas have dropped. That number includes
    /// the controllers' Events, which the benchmark cannot predict.
    async fn term_and_shed_events(&self) -> Result<(u64, u64)> {
        let term = self.replicas.term().await?;
        Ok((term, self.replicas.sum("events_shed_total").await?))
    }

    /// Samples the replicas until the duration is over.
    async fn sample(&self, first_term: u64) -> Trend {
        let started = Instant::now();
        let mut trend = Trend::default();
        let n_samples = SAMPLES.min(self.duration.as_secs() as u32);
        trend.record(Duration::ZERO, self.memory());
        for idx in 1..=n_samples {
            // A replica that is slow to respond must not prolong the rollouts.
            let due = started + self.duration * idx / n_samples;
            if let Ok(Ok(term)) = timeout_at(due, self.replicas.term()).await {
                self.n_elections.store(term.saturating_sub(first_term), Ordering::Relaxed);
            }
            sleep_until(due).await;
            trend.record(started.elapsed(), self.memory());
        }
        trend
    }
}

fn read(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}
