//! `kontiki apply`: applies manifests as `kubectl apply` does, and records that as a release.
//!
//! With `--check`, it only applies them if the cluster has not changed since `kontiki plan`. With
//! `--rollback-on-failure`, it restores the previous objects if the rollout fails.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use kontiki_actions::apply::{Applied, apply_recording};
use kontiki_actions::release::{self, OnFailure, Project, Release, Scope};
use kontiki_actions::undo::ApplyId;
use kontiki_client::json::text;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::manifests::ManifestArgs;
use kontiki_client::objects::ObjectClient;
use kontiki_client::safeguards::{self, Pin};
use kontiki_compose::releases::{self, Connection, LockArgs};
use kontiki_io::output;
use serde_json::Value;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    manifests: ManifestArgs,
    /// Only apply if the objects and files have not changed since the plan that printed this index
    #[arg(long, value_name = "INDEX")]
    check: Option<String>,
    /// Wait for the rollout, and restore the previous objects if it fails
    #[arg(long)]
    rollback_on_failure: bool,
    /// With --rollback-on-failure: seconds to wait for each workload
    #[arg(long, requires = "rollback_on_failure", default_value_t = release::TIMEOUT_SECONDS)]
    timeout: u64,
    /// The project under which the release is recorded [default: the name of the first file or
    /// directory]
    #[arg(long, value_name = "NAME")]
    project: Option<String>,
    #[command(flatten)]
    lock: LockArgs,
    /// Only apply if the cluster has this ID, which `kontiki contexts` shows; repeatable
    #[arg(long, value_name = "ID")]
    cluster_id: Vec<String>,
    /// Namespace for objects that do not specify one [default: the context's]
    #[arg(short, long)]
    namespace: Option<String>,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
}

pub async fn run(args: Args) -> Result<()> {
    let manifests = read(&args.manifests, args.namespace.as_deref())?;
    if !args.cluster_id.is_empty() {
        let pins = Vec::from_iter(args.cluster_id.iter().map(|id| Pin::new(None, id)));
        safeguards::check_pins(&args.kubeconfig, &pins, "--cluster-id").await?;
    }
    let api = args.kubeconfig.api_client().await?;
    let objects =
        ObjectClient::discover(Box::new(api.clone()), args.kubeconfig.namespace()?).await?;
    let namespace = args.namespace.clone().unwrap_or_else(|| objects.namespace.clone());
    let input = (&manifests[..], namespace.as_str());
    let mut written = ApplyId::default();
    let (on_failure, patience) = if args.rollback_on_failure {
        (OnFailure::RollBack, release::MAX_OUTAGE)
    } else {
        (OnFailure::Keep, Duration::ZERO)
    };
    let (default_name, directory) = source(&args.manifests.to_args());
    let project = Project::new(&namespace, args.project.as_ref().unwrap_or(&default_name));
    let connection = Connection::new(&args.kubeconfig, api);
    let lock = args.lock.lock(connection, project, "apply", patience).await?;
    if args.rollback_on_failure || args.project.is_some() {
        releases::note_if_unrecorded(&lock);
    }
    let releasing = async {
        let timeout = Duration::from_secs(args.timeout);
        let release = Release::start(&lock, on_failure, timeout, args.kubeconfig.to_args()).await?;
        let commit = match &directory {
            Some(directory) => releases::commit_of(directory).await,
            None => None,
        };
        let scope =
            Scope { manifests: &manifests, other_paths: Vec::new(), commit, restores: None };
        let client = release.client().await?;
        let applying = apply(&client, input, &args, &mut written);
        release.record(scope, applying, &|line| eprintln!("{line}")).await
    };
    let result = match releases::hold(&lock, Box::pin(releasing)).await {
        // The rollback has left nothing to take back.
        Err(error) if args.rollback_on_failure => return Err(error),
        result => result,
    };
    if let Ok(Some(number)) = result {
        eprintln!("This is release {number} of project {}.", lock.project().name);
    }
    if !written.is_empty() {
        written.identify_cluster(&objects).await;
        eprintln!("To take this back: {}", undo_command(&written, &args.kubeconfig)?);
    }
    result.map(drop)
}

/// Returns the default name of the project, and the directory whose commit the release records.
/// `flags` are those that name the manifests, such as `-f shop.yaml`.
fn source(flags: &[String]) -> (String, Option<PathBuf>) {
    let first = flags.get(1).filter(|it| *it != "-");
    // A pipe, such as `/dev/stdin`, has no name of its own.
    let path = first.and_then(|it| std::fs::canonicalize(it).ok());
    let Some(path) = path.filter(|it| it.is_file() || it.is_dir()) else {
        return ("stdin".to_owned(), None);
    };
    let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    let directory = if path.is_dir() { Some(&*path) } else { path.parent() };
    (name, directory.map(PathBuf::from))
}

/// Applies the objects in order, and fails at the end if any was rejected. With
/// `--rollback-on-failure`, it stops at the first rejected object instead. Otherwise a later Job
/// could run, and a rollback cannot undo the work of a Job.
async fn apply(
    objects: &ObjectClient,
    (manifests, namespace): (&[Value], &str),
    args: &Args,
    written: &mut ApplyId,
) -> Result<()> {
    let mut n_objects = 0;
    let mut n_rejected = 0;
    let mut only_error: Option<anyhow::Error> = None;
    let report = |Applied { name, outcome, warnings }| {
        let name = output::single_line(&name);
        for warning in warnings {
            output::warn(&format!("{name}: {}", output::single_line(&warning)));
        }
        n_objects += 1;
        match outcome {
            Ok(outcome) => println!("{name} {outcome}"),
            Err(error) if manifests.len() == 1 || args.rollback_on_failure => {
                only_error = Some(error.context(name));
                return ControlFlow::Break(());
            }
            Err(error) => {
                n_rejected += 1;
                output::print_error(&error.context(name));
            }
        }
        ControlFlow::Continue(())
    };
    apply_recording(objects, manifests, namespace, args.check.as_deref(), written, report).await?;
    if n_rejected > 0 {
        bail!("failed to apply {n_rejected} of {n_objects} objects");
    }
    only_error.map_or(Ok(()), Err)
}

/// Returns the command line that undoes this apply on the same cluster.
fn undo_command(written: &ApplyId, kubeconfig: &KubeconfigArgs) -> Result<String> {
    let flags = kubeconfig.to_args();
    let flags = shlex::try_join(flags.iter().map(String::as_str))?;
    Ok(format!("kontiki undo --apply {written} {flags}").trim_end().to_owned())
}

/// Reads the manifests of `plan` or `apply`, and warns about input and flags that have no effect.
pub(super) fn read(args: &ManifestArgs, namespace: Option<&str>) -> Result<Vec<Value>> {
    let manifests = args.read()?;
    for warning in &manifests.warnings {
        output::warn(&output::single_line(warning));
    }
    if let Some(requested) = namespace {
        let named = manifests.objects.iter().map(|it| text(&it["metadata"]["namespace"]));
        let others: BTreeSet<&str> =
            named.filter(|it| !it.is_empty() && *it != requested).collect();
        for other in others {
            output::warn(&format!(
                "some objects specify the namespace {other:?}. They stay in that namespace, \
                 because -n only applies to objects without one."
            ));
        }
    }
    Ok(manifests.objects)
}
