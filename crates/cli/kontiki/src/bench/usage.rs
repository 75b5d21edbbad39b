//! Processor time and memory of processes, as the kernel counts them.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::time::Instant;

use super::report::{Figures, Row};
use crate::local::layout::Layout;
use crate::local::process::Process;

/// The kernel's unit in `/proc/PID/stat`: `USER_HZ` is 100 on every Linux.
const TICK: Duration = Duration::from_millis(10);
/// Places of `utime` and `stime` behind the process's name.
const UTIME_IDX: usize = 11;
const STIME_IDX: usize = 12;
/// What this process is called.
pub const CLIENT: &str = "client";

/// The processes that a measurement accounts for besides this one.
#[derive(Debug, Default)]
pub struct Processes {
    /// Those of a cluster of `kontiki up`.
    pub local: Option<Layout>,
    /// Others, such as the servers of a peer, with their ids.
    pub named: Vec<(String, i32)>,
}

/// Counts what processes take from now on.
pub struct Meter<'a> {
    processes: &'a Processes,
    /// By process id.
    before: BTreeMap<i32, Usage>,
    begun: Instant,
}

/// What a process has taken so far, and holds.
#[derive(Debug, Default)]
struct Usage {
    cpu: Duration,
    resident_bytes: u64,
    peak_bytes: u64,
}

/// Reads `NAME=PID` of a process that runs.
pub fn named_process(text: &str) -> Result<(String, i32)> {
    let (name, id) = text.split_once('=').context("write it as NAME=PID")?;
    let id: i32 = id.parse().context("a process id is a number")?;
    Usage::of(id).with_context(|| format!("no process {id} runs"))?;
    Ok((name.to_owned(), id))
}

impl Processes {
    /// Fails if only this process is known.
    pub fn check(&self) -> Result<()> {
        ensure!(
            self.all().len() > 1,
            "this measures the servers' processes: name the --data-dir of a cluster of `kontiki up`, or each process with --pid"
        );
        Ok(())
    }

    /// Names and ids of those that run.
    fn all(&self) -> Vec<(String, i32)> {
        let own = (CLIENT.to_owned(), nix::unistd::getpid().as_raw());
        let local = self.local.iter().flat_map(Process::all);
        let local = local.filter_map(|process| Some((process.pid()?.as_raw(), process.name)));
        let local = local.map(|(id, name)| (name, id));
        let named = self.named.iter().cloned();
        [own].into_iter().chain(local).chain(named).collect()
    }

    /// Begins to count.
    pub fn meter(&self) -> Meter<'_> {
        let look = |(_, id): (String, i32)| {
            // 5 lets the kernel count the peak of resident memory anew (proc(5)). Where that is not allowed, only what exceeds
            // the earlier peak is seen.
            let _ = fs::write(format!("/proc/{id}/clear_refs"), "5");
            Some((id, Usage::of(id)?))
        };
        Meter {
            processes: self,
            before: self.all().into_iter().filter_map(look).collect(),
            begun: Instant::now(),
        }
    }
}

impl Meter<'_> {
    /// What each process took for so many operations. Of one that was started meanwhile, that is all that it took.
    pub fn end(self, n_operations: usize) -> Figures {
        let elapsed = self.begun.elapsed();
        let row = |(name, id): (String, i32)| {
            let (none, now) = (Usage::default(), Usage::of(id)?);
            let then = self.before.get(&id).unwrap_or(&none);
            Some((name, now.since(then, elapsed, n_operations)))
        };
        let processes = self.processes.all().into_iter();
        Figures::of_processes(processes.filter_map(row).collect())
    }
}

impl Usage {
    fn of(id: i32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
        let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
        Some(Self {
            cpu: TICK * ticks(&stat)?,
            resident_bytes: status_bytes(&status, "VmRSS:")?,
            peak_bytes: status_bytes(&status, "VmHWM:")?,
        })
    }

    fn since(&self, then: &Self, elapsed: Duration, n_operations: usize) -> Row {
        let cpu_s = self.cpu.saturating_sub(then.cpu).as_secs_f64();
        let n_operations = n_operations.max(1) as f64;
        let grown = self.resident_bytes as f64 - then.resident_bytes as f64;
        let peak_growth = self.peak_bytes.saturating_sub(then.peak_bytes);
        vec![
            ("cpuMsPerOperation", 1e3 * cpu_s / n_operations),
            ("cpuPercent", 100.0 * cpu_s / elapsed.as_secs_f64()),
            ("residentBytes", self.resident_bytes as f64),
            ("peakGrowthBytes", peak_growth as f64),
            ("bytesPerOperation", grown / n_operations),
        ]
    }
}

fn status_bytes(status: &str, field: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    let kib: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kib * 1024)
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
    fn resident_memory_is_one_line_of_the_status() {
        let status = "VmPeak:\t   90 kB\nVmRSS:\t   42 kB\nRssAnon:\t 30 kB\n";
        assert_eq!(status_bytes(status, "VmRSS:"), Some(42 * 1024));
        assert_eq!(status_bytes("Threads:\t4\n", "VmRSS:"), None);
    }

    #[test]
    fn what_a_process_took_is_told_for_each_operation() {
        let usage = |ticks: u32, resident_bytes, peak_bytes| Usage {
            cpu: TICK * ticks,
            resident_bytes,
            peak_bytes,
        };
        let (then, now) = (usage(100, 5000, 5000), usage(150, 4000, 9000));
        let row = now.since(&then, Duration::from_secs(1), 10);
        let values: Vec<f64> = row.into_iter().map(|(_, value)| value).collect();
        assert_eq!(values, [50.0, 50.0, 4000.0, 4000.0, -100.0]);
    }

    #[test]
    fn this_process_is_always_accounted_for() {
        let processes = Processes::default();
        assert!(processes.check().is_err());
        let figures = processes.meter().end(1);
        assert!(figures.sum("residentBytes", |name| name == CLIENT) > 0.0);
    }

    #[test]
    fn a_process_is_named_by_its_id() {
        let own = std::process::id();
        let named = vec![named_process(&format!("etcd={own}")).unwrap()];
        let processes = Processes { local: None, named };
        processes.check().unwrap();
        let figures = processes.meter().end(1);
        assert!(figures.sum("residentBytes", |name| name == "etcd") > 0.0);
        for wrong in ["7", "etcd=x", "etcd=-1"] {
            assert!(named_process(wrong).is_err(), "{wrong}");
        }
    }
}
