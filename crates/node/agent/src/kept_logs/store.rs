//! Stores the kept logs of ended pods as files, within a budget of disk space.
//!
//! Each pod has a file `UID.jsonl` with three lines. The first line describes the pod, the second
//! is an array of its logs, and the third has the times of their lines. The files of earlier
//! releases lack the third line. Only the first line of each file is held in memory. Files are not
//! synced to disk. A file that was damaged by a power failure is removed.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use kontiki_agent_core::files;
use kontiki_io::atomic_file::{self, Durability, Mode};
use kontiki_kept_logs::{Filter, KeptLogList, KeptPod};

const NODE_BUDGET_BYTES: u64 = 64 << 20;
const NAMESPACE_SHARE_BYTES: u64 = 16 << 20;
/// Every file counts as at least this large against the budget. This limits the number of files,
/// and therefore also the memory that `Store::entries` uses.
const MIN_FILE_BYTES: u64 = 32 << 10;
/// How long the logs of a pod are kept after the pod has ended.
const TTL_MS: u64 = 7 * 24 * 3_600_000;

struct Entry {
    /// The description of the pod, without the logs of its containers.
    pod: KeptPod,
    size_bytes: u64,
}

impl Entry {
    fn new(pod: KeptPod, file_bytes: u64) -> Self {
        Self { pod, size_bytes: file_bytes.max(MIN_FILE_BYTES) }
    }

    fn read(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let file_bytes = file.metadata()?.len();
        let mut line = String::new();
        BufReader::new(file).read_line(&mut line)?;
        Ok(Self::new(serde_json::from_str(&line)?, file_bytes))
    }
}

pub(super) struct Store {
    dir: PathBuf,
    /// The stored pods, by uid.
    entries: BTreeMap<String, Entry>,
}

impl Store {
    pub(super) fn open(dir: PathBuf) -> Self {
        let mut store = Self { dir, entries: BTreeMap::new() };
        for path in files::list(&store.dir) {
            match Entry::read(&path) {
                Ok(entry) if path == store.path(&entry.pod.uid) => {
                    store.entries.insert(entry.pod.uid.clone(), entry);
                }
                // A write was interrupted, or the file is damaged.
                _ => remove_file(&path),
            }
        }
        store.enforce_budget();
        store
    }

    fn path(&self, uid: &str) -> PathBuf {
        self.dir.join(format!("{uid}.jsonl"))
    }

    /// Whether the logs of this pod should be stored. A static pod has the same uid each time it
    /// runs, so the logs of a later run replace those of an earlier run.
    pub(super) fn wants(&self, pod: &KeptPod, now_ms: u64) -> bool {
        let stored = self.entries.get(&pod.uid);
        !is_expired(pod, now_ms) && stored.is_none_or(|it| it.pod.ended_unix_ms < pod.ended_unix_ms)
    }

    pub(super) fn add(&mut self, mut pod: KeptPod) -> io::Result<()> {
        let logs = Vec::from_iter(pod.runs.iter_mut().map(|run| run.log.take()));
        let times = pod.runs.iter_mut().map(|run| std::mem::take(&mut run.line_times_unix_ms));
        let times = Vec::from_iter(times);
        let text = format!(
            "{}\n{}\n{}\n",
            serde_json::to_string(&pod)?,
            serde_json::to_string(&logs)?,
            serde_json::to_string(&times)?
        );
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let path = self.path(&pod.uid);
        let temporary = self.dir.join("new");
        atomic_file::replace(&path, &temporary, Mode::PRIVATE, Durability::Unsynced, |file| {
            file.write_all(text.as_bytes())
        })?;
        self.entries.insert(pod.uid.clone(), Entry::new(pod, text.len() as u64));
        self.enforce_budget();
        Ok(())
    }

    /// Lists the pods that match `filter`. The result only includes logs if the filter selects a
    /// uid.
    pub(super) fn list(&mut self, filter: &Filter) -> io::Result<KeptLogList> {
        let matching = self.entries.values().map(|it| &it.pod).filter(|pod| filter.matches(pod));
        let mut list = KeptLogList::default();
        list.add(matching.cloned());
        if filter.uid.is_none() {
            return Ok(list);
        }
        let Some(pod) = list.items.first_mut() else {
            return Ok(list);
        };
        let text = fs::read(self.path(&pod.uid))?;
        let mut lines = text.split(|byte| *byte == b'\n').skip(1);
        let logs = serde_json::from_slice::<Vec<Option<String>>>(lines.next().unwrap_or_default());
        let times = match lines.next().unwrap_or_default() {
            [] => Ok(Vec::new()),
            line => serde_json::from_slice::<Vec<Vec<u64>>>(line),
        };
        let (Ok(logs), Ok(times)) = (logs, times) else {
            tracing::warn!(pod = pod.uid, "removing the damaged file of a pod's kept logs");
            self.remove(&pod.uid);
            return Ok(KeptLogList::default());
        };
        for (run, log) in pod.runs.iter_mut().zip(logs) {
            run.log = log;
        }
        for (run, times) in pod.runs.iter_mut().zip(times) {
            run.line_times_unix_ms = times;
        }
        Ok(list)
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        let expired = self.entries.values().filter(|it| is_expired(&it.pod, now_ms));
        for uid in Vec::from_iter(expired.map(|it| it.pod.uid.clone())) {
            self.remove(&uid);
        }
    }

    fn enforce_budget(&mut self) {
        while let Some(uid) = self.next_to_remove() {
            self.remove(&uid);
        }
    }

    /// The uid of the pod whose logs should be removed next, or `None` if the store is within its
    /// budget. The pod is taken from the namespace that uses the most space, so no namespace can
    /// displace the logs of a namespace that uses less. The same goes for the workloads of that
    /// namespace, so that a frequent CronJob does not displace the earlier pods of a Deployment.
    fn next_to_remove(&self) -> Option<String> {
        let mut used: BTreeMap<&str, u64> = BTreeMap::new();
        for entry in self.entries.values() {
            *used.entry(&entry.pod.namespace_uid).or_default() += entry.size_bytes;
        }
        let total_bytes: u64 = used.values().sum();
        let (namespace_uid, most_bytes) = used.into_iter().max_by_key(|(_, bytes)| *bytes)?;
        if most_bytes <= NAMESPACE_SHARE_BYTES && total_bytes <= NODE_BUDGET_BYTES {
            return None;
        }
        let own = || self.entries.values().filter(|it| it.pod.namespace_uid == namespace_uid);
        let mut by_workload: BTreeMap<Option<&String>, u64> = BTreeMap::new();
        for entry in own() {
            *by_workload.entry(entry.pod.workloads.last()).or_default() += entry.size_bytes;
        }
        let rank = |pod: &&KeptPod| {
            (pod.has_failed, Reverse(by_workload[&pod.workloads.last()]), pod.ended_unix_ms)
        };
        Some(own().map(|entry| &entry.pod).min_by_key(rank)?.uid.clone())
    }

    fn remove(&mut self, uid: &str) {
        self.entries.remove(uid);
        remove_file(&self.path(uid));
    }
}

fn is_expired(pod: &KeptPod, now_ms: u64) -> bool {
    now_ms.saturating_sub(pod.ended_unix_ms) >= TTL_MS
}

fn remove_file(path: &Path) {
    if let Err(error) = fs::remove_file(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, path = %path.display(), "failed to remove a file of kept logs");
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use kontiki_kept_logs::Run;

    use super::*;
    use crate::testing::TempDir;

    fn pod(namespace: &str, uid: &str, has_failed: bool, ended_unix_ms: u64) -> KeptPod {
        KeptPod {
            uid: uid.into(),
            namespace_uid: namespace.into(),
            has_failed,
            ended_unix_ms,
            runs: vec![Run {
                log: Some(format!("log of\n{uid}")),
                line_times_unix_ms: vec![1, 2],
                ..Run::default()
            }],
            ..KeptPod::default()
        }
    }

    fn listed(store: &mut Store, namespace: &str, uid: Option<&str>) -> Vec<KeptPod> {
        let namespace_uid = namespace.to_owned();
        let uid = uid.map(str::to_owned);
        store.list(&Filter { namespace_uid, uid, ..Filter::default() }).unwrap().items
    }

    /// Adds a pod that counts as 4 MiB.
    fn add_large(store: &mut Store, pod: KeptPod) {
        store.entries.insert(pod.uid.clone(), Entry::new(pod, 4 << 20));
        store.enforce_budget();
    }

    #[test]
    fn logs_are_private_and_survive_a_restart_unless_they_are_damaged() {
        let root = TempDir::new();
        let dir = root.join("kept");
        let mut store = Store::open(dir.clone());
        for uid in ["a", "cut", "empty"] {
            store.add(pod("red", uid, true, 1)).unwrap();
        }
        let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&dir), mode(&store.path("a"))), (0o700, 0o600));
        let whole = fs::read(store.path("cut")).unwrap();
        fs::write(store.path("cut"), &whole[..whole.len() - 4]).unwrap();
        fs::write(store.path("empty"), "").unwrap();
        fs::write(dir.join("new"), whole).unwrap();

        let mut store = Store::open(dir.clone());
        assert_eq!(listed(&mut store, "red", Some("a")), [pod("red", "a", true, 1)]);
        assert_eq!(listed(&mut store, "red", Some("cut")), []);
        assert_eq!(listed(&mut store, "red", None)[0].runs[0].log, None);
        assert_eq!(listed(&mut store, "successor-of-red", Some("a")), []);
        assert_eq!(Vec::from_iter(files::list(&dir)), [store.path("a")]);
    }

    #[test]
    fn file_of_an_earlier_release_has_no_times() {
        let dir = TempDir::new();
        let file = r#"{"uid":"a","namespaceUid":"red","runs":[{}]}"#.to_owned() + "\n[\"text\"]\n";
        fs::write(dir.join("a.jsonl"), file).unwrap();
        let runs = listed(&mut Store::open(dir.clone()), "red", Some("a")).remove(0).runs;
        assert_eq!(runs, [Run { log: Some("text".into()), ..Run::default() }]);
    }

    #[test]
    fn logs_expire() {
        let dir = TempDir::new();
        let mut store = Store::open(dir.clone());
        store.add(pod("red", "later", true, 1)).unwrap();
        store.add(pod("red", "fine", false, 0)).unwrap();
        assert!(!store.wants(&pod("red", "fine", false, 0), 0));
        assert!(store.wants(&pod("red", "fine", false, 1), 1));
        store.expire(TTL_MS);
        assert_eq!(Vec::from_iter(files::list(&dir)), [store.path("later")]);
        store.expire(TTL_MS + 1);
        assert_eq!(files::list(&dir).count(), 0);
        assert!(!store.wants(&pod("red", "later", true, 1), TTL_MS + 1));
    }

    #[test]
    fn frequent_runs_do_not_displace_the_pods_of_another_workload() {
        let dir = TempDir::new();
        let mut store = Store::open(dir.clone());
        for at in 0..10 {
            let workload = if at == 0 { "Deployment/web" } else { "CronJob/tick" };
            let pod = pod("red", &at.to_string(), false, at);
            add_large(&mut store, KeptPod { workloads: vec![workload.into()], ..pod });
        }
        let uids = Vec::from_iter(listed(&mut store, "red", None).into_iter().map(|it| it.uid));
        assert_eq!(uids, ["9", "8", "7", "0"]);
    }

    #[test]
    fn full_share_loses_the_oldest_pods_that_ended_well() {
        let dir = TempDir::new();
        let mut store = Store::open(dir.clone());
        add_large(&mut store, pod("red", "failed", true, 0));
        for at in 1..10 {
            add_large(&mut store, pod("red", &at.to_string(), false, at));
        }
        let uids = Vec::from_iter(listed(&mut store, "red", None).into_iter().map(|it| it.uid));
        assert_eq!(uids, ["failed", "9", "8", "7"]);
    }

    #[test]
    fn full_node_takes_from_the_namespace_that_uses_most() {
        let dir = TempDir::new();
        let mut store = Store::open(dir.clone());
        store.add(pod("modest", "oldest", false, 0)).unwrap();
        for at in 1..100 {
            add_large(&mut store, pod(&(at % 6).to_string(), &at.to_string(), true, at));
        }
        assert!(store.entries.values().map(|it| it.size_bytes).sum::<u64>() <= NODE_BUDGET_BYTES);
        assert_eq!(listed(&mut store, "modest", None).len(), 1);
    }
}
