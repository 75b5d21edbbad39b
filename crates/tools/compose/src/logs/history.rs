//! Reads the output of containers that no longer exist, such as those that a release has replaced.
//! Each node keeps the end of such a log.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::{StreamExt as _, stream};
use kontiki_apimachinery::time;
use kontiki_client::typed::{name_of, unix_ms};
use kontiki_io::output;
use kontiki_kept_logs::{ANY_POD, KeptLogList, KeptPod};
use url::form_urlencoded::Serializer;

use crate::cluster::{Cluster, Replica, is_named};
use crate::workload::{Record, Workload};

/// How many earlier pods of one service are read, the newest first.
const MAX_PODS: usize = 100;
const CONCURRENT_REQUESTS: usize = 8;
/// The API server gives up on an unresponsive node sooner than this.
const TIMEOUT: Duration = Duration::from_secs(15);
/// A release may change the kind of a service's workload, which keeps its name.
const KINDS: [&str; 4] = ["CronJob", "DaemonSet", "Deployment", "Job"];

#[derive(Debug, PartialEq, Eq)]
pub struct Line {
    pub unix_ms: u64,
    pub service: String,
    /// The name of the container: its service, and the random end of its pod's name.
    pub name: String,
    pub text: String,
}

impl Line {
    pub fn to_text(&self, has_timestamp: bool) -> String {
        if has_timestamp {
            format!("{} {}\n", time::rfc3339_micro(self.unix_ms), self.text)
        } else {
            format!("{}\n", self.text)
        }
    }
}

/// Returns the lines of the earlier containers of these services, or of all if none is named, in
/// the order in which they were written. `current` are the containers that still exist. What cannot
/// be read causes a warning, because the logs of the current containers are still useful.
pub async fn read(
    cluster: &Cluster,
    services: &[String],
    current: &[Replica],
    since_ms: u64,
) -> Vec<Line> {
    let mut reader = Reader { cluster, since_ms, problems: BTreeSet::new() };
    let containers = |workload: &Workload| {
        let mut all = Record::of(workload).services;
        all.retain(|_, it| services.is_empty() || services.iter().any(|name| is_named(it, name)));
        all
    };
    let selected = cluster.existing.workloads.iter().filter(|it| !containers(it).is_empty());
    let lists = stream::iter(selected).map(|workload| async move {
        let filters = KINDS.map(|kind| ("workload", format!("{kind}/{}", workload.name())));
        (workload, request(cluster, ANY_POD, &filters).await)
    });
    let lists: Vec<_> = lists.buffered(CONCURRENT_REQUESTS).collect().await;
    let mut lines = Vec::new();
    for (workload, list) in lists {
        for pod in reader.pods(workload, list, current).await {
            for (container, service) in containers(workload) {
                lines.extend(lines_of(&pod, &container, &service));
            }
        }
    }
    reader.problems.iter().for_each(|it| output::warn(it));
    lines.retain(|it| it.unix_ms >= since_ms);
    lines.sort_by_key(|it| it.unix_ms);
    lines
}

struct Reader<'a> {
    cluster: &'a Cluster,
    since_ms: u64,
    problems: BTreeSet<String>,
}

impl Reader<'_> {
    /// Reads the logs of the listed pods of a workload, and returns the oldest pod first.
    async fn pods(
        &mut self,
        workload: &Workload,
        list: Result<KeptLogList>,
        current: &[Replica],
    ) -> Vec<KeptPod> {
        let cluster = self.cluster;
        let list = self.accept(list);
        // The headless Service outlasts releases, but not `down`. Older pods belong to an earlier
        // project of the same name.
        let headless = cluster.existing.services.iter().find(|it| name_of(*it) == workload.name());
        let metadata = headless.map_or(&workload.metadata, |it| &it.metadata);
        let created_ms = unix_ms(metadata.creation_timestamp.as_ref()).unwrap_or(0);
        let mut pods = list.items;
        pods.retain(|pod| {
            pod.created_unix_ms >= created_ms
                && pod.ended_unix_ms >= self.since_ms
                && current.iter().all(|it| it.pod.metadata.uid.as_ref() != Some(&pod.uid))
        });
        pods.sort_by_key(|pod| pod.ended_unix_ms);
        let n_older = pods.len().saturating_sub(MAX_PODS);
        if n_older > 0 {
            self.problems.insert(format!(
                "only the last {MAX_PODS} earlier containers of {} are shown",
                workload.name()
            ));
        }
        let reads = stream::iter(pods.into_iter().skip(n_older)).map(|pod| async move {
            request(cluster, &pod.name, &[("uid", pod.uid), ("node", pod.node)]).await
        });
        let lists: Vec<_> = reads.buffered(CONCURRENT_REQUESTS).collect().await;
        let pods = Vec::from_iter(lists.into_iter().flat_map(|list| self.accept(list).items));
        let mut runs = pods.iter().flat_map(|pod| &pod.runs);
        if runs.any(|it| {
            it.line_times_unix_ms.is_empty() && it.log.as_ref().is_some_and(|log| !log.is_empty())
        }) {
            self.problems.insert(
                "an older version of Kontiki has kept some logs without times. Their lines count \
                 as written when their container ended."
                    .to_owned(),
            );
        }
        pods
    }

    /// Records why a list is missing or incomplete.
    fn accept(&mut self, list: Result<KeptLogList>) -> KeptLogList {
        let list = list.unwrap_or_else(|error| {
            self.problems.insert(format!("the logs of earlier containers are missing: {error:#}"));
            KeptLogList::default()
        });
        if list.missing_nodes > 0 {
            self.problems.insert(format!(
                "the logs of earlier containers could not be read from {} of the nodes",
                list.missing_nodes
            ));
        }
        list
    }
}

async fn request(cluster: &Cluster, pod: &str, filters: &[(&str, String)]) -> Result<KeptLogList> {
    let query = Serializer::new(String::new()).extend_pairs(filters).finish();
    let path = format!("/api/v1/namespaces/{}/pods/{pod}/log?kept=true&{query}", cluster.namespace);
    let list = tokio::time::timeout(TIMEOUT, cluster.objects.get(&path)).await;
    // A control-plane replica of an older release ignores `kept=true`, and responds with 404.
    let list = list.context("the API server did not respond")??;
    Ok(kontiki_base::json::from_value(&list.context("the cluster is too old to keep them")?)?)
}

/// The lines of all runs of one container.
fn lines_of(pod: &KeptPod, container: &str, service: &str) -> Vec<Line> {
    let name = format!("{service}-{}", pod.name.rsplit('-').next().unwrap_or_default());
    let mut runs = Vec::from_iter(pod.runs.iter().filter(|it| it.container == container));
    runs.sort_by_key(|it| it.attempt);
    let mut lines = Vec::new();
    for run in runs {
        let times = &run.line_times_unix_ms;
        let mut unix_ms = times.iter().copied().find(|it| *it > 0).unwrap_or(run.finished_unix_ms);
        for (idx, text) in run.log.as_deref().unwrap_or_default().lines().enumerate() {
            // Times never decrease, so that sorting keeps the order of a container's lines.
            unix_ms = unix_ms.max(times.get(idx).copied().unwrap_or(0));
            let text = text.to_owned();
            lines.push(Line { unix_ms, service: service.to_owned(), name: name.clone(), text });
        }
    }
    lines
}

/// Drops all but the last `n_lines` of a service.
pub fn keep_last(lines: &mut Vec<Line>, service: &str, n_lines: usize) {
    let n_own = lines.iter().filter(|it| it.service == service).count();
    let mut n_surplus = n_own.saturating_sub(n_lines);
    lines.retain(|line| {
        let is_dropped = n_surplus > 0 && line.service == service;
        n_surplus -= usize::from(is_dropped);
        !is_dropped
    });
}

#[cfg(test)]
mod tests {
    use kontiki_kept_logs::Run;

    use super::*;

    fn run(container: &str, attempt: u32, log: &str, times: &[u64]) -> Run {
        Run {
            container: container.to_owned(),
            attempt,
            finished_unix_ms: 900,
            log: Some(log.to_owned()),
            line_times_unix_ms: times.to_vec(),
            ..Run::default()
        }
    }

    fn pod(runs: Vec<Run>) -> KeptPod {
        KeptPod { name: "my-web-5d8f7-x7k2p".to_owned(), runs, ..KeptPod::default() }
    }

    #[test]
    fn lines_keep_their_order_even_without_usable_times() {
        let runs = vec![
            run("my-web", 1, "of an older agent\n", &[]),
            run("guest", 0, "other\n", &[1]),
            run("my-web", 0, "cut\nfirst\nclock set back", &[0, 20, 10]),
        ];
        let lines = lines_of(&pod(runs), "my-web", "my_web");
        let found = Vec::from_iter(lines.iter().map(|it| (it.unix_ms, it.text.as_str())));
        let expected =
            [(20, "cut"), (20, "first"), (20, "clock set back"), (900, "of an older agent")];
        assert_eq!(found, expected);
        assert_eq!(lines[0].name, "my_web-x7k2p");
        assert_eq!(lines[0].to_text(true), "1970-01-01T00:00:00.020000Z cut\n");
    }

    #[test]
    fn tail_applies_to_each_service() {
        let pod = pod(vec![run("a", 0, "1\n2\n3\n", &[1, 2, 3])]);
        let mut lines = lines_of(&pod, "a", "web");
        lines.extend(lines_of(&pod, "a", "db"));
        keep_last(&mut lines, "web", 1);
        keep_last(&mut lines, "db", 5);
        assert_eq!(String::from_iter(lines.iter().map(|it| it.text.as_str())), "3123");
    }
}
