//! Finds work that grows with the cluster: measures the cost of single operations at a small and at
//! a large size, and reports the ratio.
//!
//! The operations need different clusters, so the benchmark runs in stages. Each stage builds its
//! cluster and removes it again. The nodes do not subscribe to the network feed.

mod applications;
mod node_informer;
mod objects;
mod owner;
mod sampler;

use std::slice;

use anyhow::Result;

use self::applications::Operation;
use crate::owners::Kind;
use crate::params::{Bench, BenchParams};
use crate::progress::Progress;
use crate::reconfigure;
use crate::replicas::Replicas;
use crate::report::{Results, Row, line};
use crate::simulated::Fleet;

/// `--count` is the number of the applications' pods at the larger size.
pub const BENCH: Bench =
    Bench::new("growth", DEFAULT_COUNT, |load| Box::pin(run_bench(load))).with_own_nodes();

const DEFAULT_COUNT: usize = 30_000;
const PODS_PER_NODE: usize = 30;
const SAMPLES: usize = 200;
/// The store quota needed per pod of the informer's stage, including its share of a node.
const QUOTA_BYTES_PER_POD: usize = 4 << 10;

#[derive(Clone, Copy)]
enum Subject {
    Applications(Operation),
    Owner(Kind),
    NodeInformer,
}

/// Each operation's name for `--operations`, and the label of its row. Among the operations on
/// applications, those that add objects come last, so that they do not affect the others.
const OPERATIONS: [(&str, &str, Subject); 14] = [
    ("annotation", "pod's annotation", Subject::Applications(Operation::AnnotatePod)),
    ("labels", "pod's labels", Subject::Applications(Operation::RelabelPod)),
    ("scale", "Deployment's scale", Subject::Applications(Operation::ScaleDeployment)),
    ("event", "new Event", Subject::Applications(Operation::CreateEvent)),
    ("service", "new Service", Subject::Applications(Operation::CreateService)),
    ("node", "new node", Subject::Applications(Operation::RegisterNode)),
    ("secret", "new Secret", Subject::Applications(Operation::Create(objects::secret))),
    ("ingress", "new Ingress", Subject::Applications(Operation::Create(objects::ingress))),
    ("crd", "new CRD", Subject::Applications(Operation::Create(objects::definition))),
    ("job", "Job's pod", Subject::Owner(Kind::Job)),
    ("stateful-set", "StatefulSet's pod", Subject::Owner(Kind::StatefulSet)),
    ("replica-set", "ReplicaSet's pod", Subject::Owner(Kind::ReplicaSet)),
    ("daemon-set", "DaemonSet's pod", Subject::Owner(Kind::DaemonSet)),
    ("informer", "node's informer", Subject::NodeInformer),
];

/// The operations that share a cluster, with the labels of their rows.
enum Stage {
    Applications(Vec<(&'static str, Operation)>),
    Owner(&'static str, Kind),
    NodeInformer(&'static str),
}

/// What a stage works with.
struct Context<'a> {
    load: &'a BenchParams,
    /// The namespace of all objects. One namespace is the worst case.
    namespace: &'a str,
    fleet: &'a Fleet,
    progress: &'a Progress<'a>,
    n_samples: usize,
}

type Rows = Vec<(&'static str, Row)>;

/// The values of `--operations`.
pub fn operation_names() -> impl Iterator<Item = &'static str> {
    OPERATIONS.into_iter().map(|(name, _, _)| name)
}

/// The stages for the operations with these names, or for all operations if there are no names.
fn stages(names: &[String]) -> Vec<Stage> {
    let mut stages = Vec::new();
    for (name, label, subject) in OPERATIONS {
        if !names.is_empty() && !names.iter().any(|it| it == name) {
            continue;
        }
        match subject {
            Subject::Applications(operation) => match stages.last_mut() {
                Some(Stage::Applications(operations)) => operations.push((label, operation)),
                _ => stages.push(Stage::Applications(vec![(label, operation)])),
            },
            Subject::Owner(kind) => stages.push(Stage::Owner(label, kind)),
            Subject::NodeInformer => stages.push(Stage::NodeInformer(label)),
        }
    }
    stages
}

async fn run_bench(load: &BenchParams) -> Result<Results> {
    load.processes.check()?;
    let replicas = Replicas::discover(&load.client).await?;
    let stages = stages(&load.operations);
    if let Some(layout) = &load.processes.local
        && matches!(stages.last(), Some(Stage::NodeInformer(_)))
    {
        let quota_bytes = node_informer::n_pods(load).saturating_mul(QUOTA_BYTES_PER_POD);
        reconfigure::ensure_quota(layout, &replicas, quota_bytes).await?;
    }
    let meter = load.processes.meter();
    let mut rows = Rows::new();
    let mut failure = None;
    for (idx, stage) in stages.iter().enumerate() {
        // The objects of an earlier stage would distort the later ones.
        let keeps_objects = load.keeps_objects && idx + 1 == stages.len();
        match run_stage(load, &replicas, stage, keeps_objects, &mut rows).await {
            Ok(()) => {}
            Err(error) if rows.is_empty() => return Err(error),
            Err(error) => {
                failure = Some(format!("{error:#}"));
                break;
            }
        }
    }
    let n_operations: usize = stages.iter().map(Stage::n_operations).sum();
    let mut results = meter.finish(2 * n_operations * n_samples(load)).with_failure(failure);
    for (label, row) in rows {
        results = results.with(label, row);
    }
    Ok(results)
}

fn n_samples(load: &BenchParams) -> usize {
    load.scale.samples.unwrap_or(SAMPLES)
}

/// Adds the stage's results to `rows`, even if its clean-up fails.
async fn run_stage(
    load: &BenchParams,
    replicas: &Replicas,
    stage: &Stage,
    keeps_objects: bool,
    rows: &mut Rows,
) -> Result<()> {
    let pods_per_node = load.scale.nodes.map_or(PODS_PER_NODE, |n| load.count.div_ceil(n));
    let fleet = Fleet::new(load, replicas, pods_per_node)?;
    let progress = Progress::new(|| fleet.figures());
    let namespace = format!("{}-0", load.namespace);
    let context = Context {
        load,
        namespace: &namespace,
        fleet: &fleet,
        progress: &progress,
        n_samples: n_samples(load),
    };
    let measured = match stage {
        Stage::Applications(operations) => applications::run(&context, operations).await,
        Stage::Owner(label, kind) => owner::run(&context, label, *kind).await,
        Stage::NodeInformer(label) => node_informer::run(&context, label).await,
    };
    match &measured {
        Ok(new_rows) => {
            for (label, row) in new_rows {
                progress.print(&line(label, row));
            }
            rows.extend(new_rows.iter().cloned());
        }
        Err(error) => progress.print(&format!("{error:#}")),
    }
    if keeps_objects {
        return measured.map(drop);
    }
    let cleaning = async {
        applications::delete_definitions(load).await?;
        fleet.clean_up(load, slice::from_ref(&namespace)).await
    };
    let cleaned = progress.phase("cleaning up", cleaning).await;
    measured.and(cleaned)
}

impl Stage {
    fn n_operations(&self) -> usize {
        match self {
            Self::Applications(operations) => operations.len(),
            Self::Owner(..) | Self::NodeInformer(_) => 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_operations_on_applications_share_a_stage() {
        let sizes = |names: &[&str]| -> Vec<usize> {
            let names: Vec<String> = names.iter().map(ToString::to_string).collect();
            stages(&names).iter().map(Stage::n_operations).collect()
        };
        assert_eq!(sizes(&[]), [9, 1, 1, 1, 1, 1]);
        assert_eq!(sizes(&["job", "crd", "labels", "job"]), [2, 1]);
        assert_eq!(sizes(&["informer"]), [1]);
    }
}
