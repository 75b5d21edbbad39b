//! CPU time and memory of processes, read from `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kontiki_base::procfs;
use kontiki_local::layout::Layout;
use kontiki_local::process::Process;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::report::{Results, Row};

/// The kernel's unit in `/proc/PID/stat`: `USER_HZ` is 100 on every Linux.
const TICK: Duration = Duration::from_millis(10);
/// Positions of `utime` and `stime` after the process name.
const UTIME_IDX: usize = 11;
const STIME_IDX: usize = 12;
/// The servers count as quiet if together they use less than a quarter of a core for this long.
const QUIET_WINDOW: Duration = Duration::from_millis(400);
const QUIET_TIMEOUT: Duration = Duration::from_secs(180);
/// The process name of a node's traffic process.
const TRAFFIC: &str = "kontiki-traffic";
/// The name of this process in reports.
pub const CLIENT: &str = "client";

/// The processes that are measured in addition to this one.
#[derive(Debug, Default)]
pub struct Processes {
    /// The processes of a `kontiki up` cluster.
    pub local: Option<Layout>,
    /// Other processes by name and pid, such as the servers of another distribution.
    pub named: Vec<(String, i32)>,
}

/// Measures resource usage from its creation until `finish`.
pub struct Meter<'a> {
    processes: &'a Processes,
    /// By process id.
    before: BTreeMap<i32, Usage>,
    started: Instant,
}

/// Measures each process's CPU usage since the previous reading.
pub(crate) struct CpuGauge<'a> {
    processes: &'a Processes,
    /// The time of the previous reading, and the CPU time until then by process id.
    last: Mutex<(Instant, BTreeMap<i32, Duration>)>,
}

/// Cumulative CPU time and current memory of a process.
#[derive(Debug, Default)]
struct Usage {
    cpu: Duration,
    resident_bytes: u64,
    peak_bytes: u64,
}

/// Parses `NAME=PID`, and checks that the process is running.
pub fn named_process(text: &str) -> Result<(String, i32)> {
    let (name, id) = text.split_once('=').context("expected NAME=PID")?;
    let id: i32 = id.parse().context("the process id must be a number")?;
    Usage::read(id).with_context(|| format!("process {id} is not running"))?;
    Ok((name.to_owned(), id))
}

impl Processes {
    /// Fails if only this process is known.
    pub fn check(&self) -> Result<()> {
        ensure!(
            self.all().len() > 1,
            "this benchmark measures server processes. Pass the --data-dir of a local cluster, or \
             each process with --pid."
        );
        Ok(())
    }

    /// Names and pids of the running processes.
    fn all(&self) -> Vec<(String, i32)> {
        let own = (CLIENT.to_owned(), nix::unistd::getpid().as_raw());
        let local = self
            .local
            .iter()
            .flat_map(Process::all)
            .filter_map(|process| Some((process.name.clone(), process.pid()?.as_raw())));
        [own].into_iter().chain(local).chain(self.named.iter().cloned()).collect()
    }

    /// The usage of each process but this one.
    fn servers(&self) -> impl Iterator<Item = (String, Usage)> {
        let servers = self.all().into_iter().filter(|(name, _)| name != CLIENT);
        servers.filter_map(|(name, id)| Some((name, Usage::read(id)?)))
    }

    /// The resident bytes of each process but this one.
    pub(crate) fn resident(&self) -> BTreeMap<String, f64> {
        self.servers().map(|(name, usage)| (name, usage.resident_bytes as f64)).collect()
    }

    /// The resident memory of the servers, for a progress message.
    pub(crate) fn describe_memory(&self) -> String {
        let resident = self.resident().into_values();
        let sizes: Vec<_> = resident.map(|it| format!("{:.0}", it / 1e6)).collect();
        format!("servers' MB: [{}]", sizes.join(", "))
    }

    /// The CPU time that all processes but this one have used so far.
    pub(crate) fn server_cpu(&self) -> Duration {
        self.servers().map(|(_, usage)| usage.cpu).sum()
    }

    /// Waits until the servers have finished their background work, or for a limited time.
    pub(crate) async fn wait_until_quiet(&self) {
        let deadline = Instant::now() + QUIET_TIMEOUT;
        while Instant::now() < deadline {
            let before = self.server_cpu();
            sleep(QUIET_WINDOW).await;
            if self.server_cpu().saturating_sub(before) < QUIET_WINDOW / 4 {
                return;
            }
        }
        eprintln!(
            "the servers are still busy after {QUIET_TIMEOUT:?}. The benchmark continues anyway."
        );
    }

    pub(crate) fn cpu_gauge(&self) -> CpuGauge<'_> {
        let sample = |(_, id): (String, i32)| Some((id, Usage::read(id)?.cpu));
        let used = self.all().into_iter().filter_map(sample).collect();
        CpuGauge { processes: self, last: Mutex::new((Instant::now(), used)) }
    }

    pub fn meter(&self) -> Meter<'_> {
        let traffic = traffic_processes();
        let sample = |(_, id): (String, i32)| {
            // Writing 5 resets the peak resident size (proc(5)). Without permission, only growth
            // beyond the old peak shows.
            for member in traffic_of(id, &traffic).chain([id]) {
                let _ = fs::write(format!("/proc/{member}/clear_refs"), "5");
            }
            Some((id, Usage::read_with(id, &traffic)?))
        };
        Meter {
            processes: self,
            before: self.all().into_iter().filter_map(sample).collect(),
            started: Instant::now(),
        }
    }
}

impl CpuGauge<'_> {
    /// The share of a core of each process, for a progress message.
    pub(crate) fn describe(&self) -> String {
        let (time, used) = &mut *self.last.lock();
        let elapsed = std::mem::replace(time, Instant::now()).elapsed().max(TICK);
        let share = |(name, id): (String, i32)| {
            let now = Usage::read(id)?.cpu;
            let cpu = now.saturating_sub(used.insert(id, now).unwrap_or_default());
            Some(format!("{name} {:.0}%", 100.0 * cpu.div_duration_f64(elapsed)))
        };
        let shares: Vec<_> = self.processes.all().into_iter().filter_map(share).collect();
        format!("CPU: {}", shares.join(", "))
    }
}

impl Meter<'_> {
    /// The usage of each process per operation. A process that started during the run is counted
    /// from its start.
    pub fn finish(self, n_operations: usize) -> Results {
        let elapsed = self.started.elapsed();
        let traffic = traffic_processes();
        let row = |(name, id): (String, i32)| {
            let none = Usage::default();
            let now = Usage::read_with(id, &traffic)?;
            let earlier = self.before.get(&id).unwrap_or(&none);
            Some((name, now.since(earlier, elapsed, n_operations)))
        };
        Results::from_processes(self.processes.all().into_iter().filter_map(row).collect())
    }
}

impl Usage {
    fn read(id: i32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
        let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
        Some(Self {
            cpu: TICK * ticks(&stat)?,
            resident_bytes: procfs::size_bytes(&status, "VmRSS")?,
            peak_bytes: procfs::size_bytes(&status, "VmHWM")?,
        })
    }

    /// The usage of a process, together with that of its own among the `traffic` processes.
    fn read_with(id: i32, traffic: &[i32]) -> Option<Self> {
        let add = |sum: Self, other: Self| Self {
            cpu: sum.cpu + other.cpu,
            resident_bytes: sum.resident_bytes + other.resident_bytes,
            peak_bytes: sum.peak_bytes + other.peak_bytes,
        };
        Some(traffic_of(id, traffic).filter_map(Self::read).fold(Self::read(id)?, add))
    }

    fn since(&self, earlier: &Self, elapsed: Duration, n_operations: usize) -> Row {
        let cpu_s = self.cpu.saturating_sub(earlier.cpu).as_secs_f64();
        let n_operations = n_operations.max(1) as f64;
        let grown = self.resident_bytes as f64 - earlier.resident_bytes as f64;
        let peak_growth = self.peak_bytes.saturating_sub(earlier.peak_bytes);
        vec![
            ("cpuMsPerOperation", 1e3 * cpu_s / n_operations),
            ("cpuPercent", 100.0 * cpu_s / elapsed.as_secs_f64()),
            ("residentBytes", self.resident_bytes as f64),
            ("peakGrowthBytes", peak_growth as f64),
            ("bytesPerOperation", grown / n_operations),
        ]
    }
}

/// The ids of all traffic processes on this machine.
fn traffic_processes() -> Vec<i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let name = |id: &i32| fs::read_to_string(format!("/proc/{id}/comm")).unwrap_or_default();
    ids.filter(|id| name(id).trim_end() == TRAFFIC).collect()
}

/// Those of `traffic` that belong to an agent: its children, and those that an earlier agent has
/// started, which write to the same log file.
fn traffic_of(agent: i32, traffic: &[i32]) -> impl Iterator<Item = i32> {
    let log = |id: i32| {
        let file = fs::metadata(format!("/proc/{id}/fd/2")).ok()?;
        file.is_file().then(|| (file.dev(), file.ino()))
    };
    let command = fs::read_to_string(format!("/proc/{agent}/cmdline")).unwrap_or_default();
    let is_agent = command.split('\0').any(|word| word == "agent");
    let agents_log = if is_agent { log(agent) } else { None };
    traffic.iter().copied().filter(move |id| {
        parent(*id) == Some(agent) || agents_log.is_some_and(|it| log(*id) == Some(it))
    })
}

fn parent(id: i32) -> Option<i32> {
    let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:")?.trim().parse().ok())
}

fn ticks(stat: &str) -> Option<u32> {
    // The name may contain anything but is in the last parentheses.
    let (_, rest) = stat.rsplit_once(") ")?;
    let fields: Vec<&str> = rest.split(' ').collect();
    let number = |idx: usize| fields.get(idx)?.parse::<u32>().ok();
    Some(number(UTIME_IDX)? + number(STIME_IDX)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_and_system_time_add_up() {
        let stat = "7 (a) (b) S 1 7 7 0 -1 4194304 100 0 0 0 250 50 9 9 20 0 4 0 100 1 1";
        assert_eq!(ticks(stat), Some(300));
        assert_eq!(ticks("nonsense"), None);
    }

    #[test]
    fn usage_is_reported_per_operation() {
        let usage = |ticks: u32, resident_bytes, peak_bytes| Usage {
            cpu: TICK * ticks,
            resident_bytes,
            peak_bytes,
        };
        let earlier = usage(100, 5000, 5000);
        let now = usage(150, 4000, 9000);
        let row = now.since(&earlier, Duration::from_secs(1), 10);
        let values: Vec<f64> = row.into_iter().map(|(_, value)| value).collect();
        assert_eq!(values, [50.0, 50.0, 4000.0, 4000.0, -100.0]);
    }

    #[test]
    fn traffic_process_belongs_to_its_parent() {
        let own = nix::unistd::getpid().as_raw();
        let parent = nix::unistd::getppid().as_raw();
        assert_eq!(Vec::from_iter(traffic_of(parent, &[own])), [own]);
        assert_eq!(traffic_of(i32::MAX, &[own]).count(), 0);
    }

    #[test]
    fn client_process_is_always_measured() {
        let processes = Processes::default();
        assert!(processes.check().is_err());
        let results = processes.meter().finish(1);
        assert!(results.sum("residentBytes", |name| name == CLIENT) > 0.0);
    }

    #[test]
    fn a_process_is_named_by_its_id() {
        let own = std::process::id();
        let named = vec![named_process(&format!("etcd={own}")).unwrap()];
        let processes = Processes { local: None, named };
        processes.check().unwrap();
        let results = processes.meter().finish(1);
        assert!(results.sum("residentBytes", |name| name == "etcd") > 0.0);
        let shares = processes.cpu_gauge().describe();
        assert!(shares.starts_with("CPU: client ") && shares.contains("%, etcd "));
        for wrong in ["7", "etcd=x", "etcd=-1"] {
            assert!(named_process(wrong).is_err(), "{wrong}");
        }
    }
}
