//! An `up` that stays attached, as `docker compose up` does without `-d`.
//!
//! ```text
//! start ─▶ print logs and exits ─┬─ all containers have ended ─▶ exit with 0
//!                                ├─ an exit that aborts ─▶ stop ─▶ exit with a container's code
//!                                └─ Ctrl-C ─▶ stop ─▶ exit with 130
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::ContainerStateTerminated;
use kontiki_client::typed::{last_terminated, name_of, running, terminated, unix_ms};
use tokio::time::Instant;

use super::UpArgs;
use crate::cluster::{Cluster, Replica};
use crate::command::ProjectArgs;
use crate::lifecycle::{self, StopArgs};
use crate::load::Loaded;
use crate::logs::{self, Follower};
use crate::ps;
use crate::signals::{INTERRUPTED, Signals};
use crate::watch::Watcher;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the rest of the logs may take after the containers have ended.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

// Each of these flags implies `--foreground`.
#[derive(Debug, clap::Args)]
pub(super) struct ForegroundArgs {
    /// Print the services' output until they end; Ctrl-C stops them. The flags below imply this
    #[arg(long)]
    foreground: bool,
    /// Print only the output of this service; repeatable
    #[arg(long, value_name = "SERVICE", conflicts_with = "attach_dependencies")]
    attach: Vec<String>,
    /// Do not print the output of this service; repeatable
    #[arg(long, value_name = "SERVICE")]
    no_attach: Vec<String>,
    /// Also print the output of the services that the named ones depend on
    #[arg(long)]
    attach_dependencies: bool,
    /// Stop all services when a container exits, and exit with its code
    #[arg(long)]
    abort_on_container_exit: bool,
    /// Stop all services when a container fails, and exit with its code
    #[arg(long, conflicts_with = "abort_on_container_exit")]
    abort_on_container_failure: bool,
    /// Stop all services when a container exits, and exit with the code of this service
    #[arg(long, value_name = "SERVICE")]
    exit_code_from: Option<String>,
    /// Update containers when files change, as `develop.watch` says
    #[arg(short, long)]
    watch: bool,
    /// Print the time of each line
    #[arg(long)]
    timestamps: bool,
    /// Do not print the container's name before each line
    #[arg(long)]
    no_log_prefix: bool,
}

impl ForegroundArgs {
    fn aborts_on(&self, code: i32) -> bool {
        if self.abort_on_container_failure {
            return code != 0;
        }
        self.abort_on_container_exit || self.exit_code_from.is_some()
    }
}

/// The roles of a project's services.
#[derive(Debug)]
struct Selection {
    /// Their output is printed.
    attached: BTreeSet<String>,
    /// Their exits are printed and can end the command.
    monitored: BTreeSet<String>,
    /// They are stopped at the end.
    owned: BTreeSet<String>,
}

impl Selection {
    fn new(loaded: &Loaded, args: &UpArgs, flags: &ForegroundArgs) -> Result<Self> {
        let started = loaded.names(&args.services, !args.no_deps);
        for name in flags.attach.iter().chain(&flags.exit_code_from) {
            ensure!(started.contains(name), "service {name:?} is not among those that are started");
        }
        for name in &flags.no_attach {
            let is_enabled = loaded.document["services"].get(name).is_some();
            ensure!(
                is_enabled || loaded.disabled.contains_key(name),
                "--no-attach: there is no service {name:?}"
            );
        }
        let owned = loaded.names(&args.services, false);
        let mut attached = if flags.attach.is_empty() {
            let mut names = if flags.attach_dependencies { started } else { owned.clone() };
            names.retain(|name| loaded.document["services"][name]["attach"] != false);
            names
        } else {
            flags.attach.iter().cloned().collect()
        };
        attached.retain(|name| !flags.no_attach.contains(name));
        let follows_output = args.services.is_empty() && !attached.is_empty();
        let mut monitored = if follows_output { attached.clone() } else { owned.clone() };
        monitored.extend(flags.exit_code_from.clone());
        Ok(Self { attached, monitored, owned })
    }
}

/// Returns the exit code.
pub(super) async fn run(
    target: &ProjectArgs,
    loaded: &Loaded,
    args: &UpArgs,
    flags: &ForegroundArgs,
) -> Result<i32> {
    let selection = Selection::new(loaded, args, flags)?;
    let watched = loaded.names(&args.services, !args.no_deps);
    let watcher = flags.watch.then(|| Watcher::new(target, loaded, &watched)).transpose()?;
    let earlier = target.open_loaded(loaded).await?.replicas(&[]).await?;
    let began = Instant::now();
    let mut signals = Signals::new()?;
    let is_started = tokio::select! {
        started = super::start(target, loaded, args) => started.map(|()| true)?,
        _ = signals.recv() => false,
    };
    let cluster = target.open_loaded(loaded).await?;
    let api = target.api().await?;
    let options = logs::Options {
        follow: true,
        tail: None,
        since: Some(format!("{}s", began.elapsed().as_secs() + 1)),
        timestamps: flags.timestamps,
        has_prefix: !flags.no_log_prefix,
        index: None,
    };
    let mut monitor = Monitor {
        cluster: &cluster,
        selection: &selection,
        follower: Follower::new(&api, &options)?,
        seen: earlier.iter().flat_map(exits).map(|(id, _)| id).collect(),
        unprinted: Vec::new(),
        codes: BTreeMap::new(),
        is_stopping: false,
    };
    let watching = async {
        match watcher {
            Some(watcher) => watcher.run().await,
            None => std::future::pending().await,
        }
    };
    let mut aborted = None;
    if is_started {
        tokio::select! {
            ended = monitor.until_end(flags) => match ended? {
                Some(code) => aborted = Some(code),
                None => return monitor.finish(flags, 0).await,
            },
            Err(error) = watching => return Err(error),
            _ = signals.recv() => {}
        }
    }
    eprintln!("Stopping the services. Press Ctrl-C again to exit without waiting.");
    tokio::select! {
        stopped = monitor.stop() => stopped?,
        _ = signals.recv() => return Ok(INTERRUPTED),
    }
    match aborted {
        Some(code) => monitor.finish(flags, code).await,
        None => monitor.drain().await.map(|()| INTERRUPTED),
    }
}

/// Tells the runs of containers apart: the pod, the container, and the time of its end.
type RunId = (String, Option<String>, Option<u64>);

/// The ended runs that a container's status mentions, the older first, with their exit codes.
fn exits(replica: &Replica) -> impl Iterator<Item = (RunId, i32)> {
    let status = replica.status();
    let ends = [status.and_then(last_terminated), status.and_then(terminated)];
    ends.into_iter().flatten().map(move |end: &ContainerStateTerminated| {
        let pod = name_of(&replica.pod).to_owned();
        ((pod, end.container_id.clone(), unix_ms(end.finished_at.as_ref())), end.exit_code)
    })
}

struct Monitor<'a> {
    cluster: &'a Cluster,
    selection: &'a Selection,
    follower: Follower<'a>,
    /// The exits that have been handled, or that are older than the command.
    seen: BTreeSet<RunId>,
    /// Containers and their exit codes, which are printed after their last output.
    unprinted: Vec<(String, i32)>,
    /// The first exit code of each service.
    codes: BTreeMap<String, i32>,
    is_stopping: bool,
}

impl Monitor<'_> {
    /// Returns the code of the exit that aborts the project, or `None` if it ends by itself.
    async fn until_end(&mut self, flags: &ForegroundArgs) -> Result<Option<i32>> {
        let mut may_have_ended = false;
        loop {
            // This is checked first, so that the step sees all exits.
            let have_ended = may_have_ended && self.have_ended().await?;
            let (codes, is_running) = self.step().await?;
            may_have_ended = !is_running && !flags.watch;
            if let Some(code) = codes.into_iter().find(|code| flags.aborts_on(*code)) {
                return Ok(Some(code));
            }
            if have_ended {
                return Ok(None);
            }
        }
    }

    /// Whether no monitored container is going to start again.
    async fn have_ended(&self) -> Result<bool> {
        let rows = ps::list(self.cluster, &[], false).await?;
        Ok(rows.iter().all(|it| !self.selection.monitored.contains(&it.service)))
    }

    /// Prints output for one interval. Returns the codes of new exits, and whether any monitored
    /// container runs.
    async fn step(&mut self) -> Result<(Vec<i32>, bool)> {
        let replicas = self.cluster.replicas(&[]).await?;
        let Selection { attached, monitored, .. } = self.selection;
        self.follower.add(replicas.iter().filter(|it| attached.contains(&it.service)));
        let mut is_running = false;
        for replica in replicas.iter().filter(|it| monitored.contains(&it.service)) {
            is_running |= replica.status().and_then(running).is_some();
            let is_replaced =
                !self.is_stopping && replica.pod.metadata.deletion_timestamp.is_some();
            for (id, code) in exits(replica) {
                if self.seen.insert(id) && !is_replaced {
                    self.codes.entry(replica.service.clone()).or_insert(code);
                    self.unprinted.push((replica.name(), code));
                }
            }
        }
        self.follower.print_for(POLL_INTERVAL).await;
        let mut codes = Vec::new();
        for (name, code) in self.unprinted.drain(..) {
            println!("{name} exited with code {code}");
            codes.push(code);
        }
        Ok((codes, is_running))
    }

    /// Stops the services, and meanwhile prints their output.
    async fn stop(&mut self) -> Result<()> {
        self.is_stopping = true;
        let cluster = self.cluster;
        // An interrupted start has not created all of them.
        let exists = |name: &&String| cluster.check_services(std::slice::from_ref(*name)).is_ok();
        let services: Vec<String> = self.selection.owned.iter().filter(exists).cloned().collect();
        if services.is_empty() {
            return Ok(());
        }
        let args = StopArgs { services, ..StopArgs::default() };
        let printing = async {
            loop {
                if let Err(error) = self.step().await {
                    return error;
                }
            }
        };
        tokio::select! {
            stopped = lifecycle::stop(cluster, None, &args) => stopped,
            error = printing => Err(error),
        }
    }

    async fn drain(&mut self) -> Result<()> {
        self.step().await?;
        self.follower.drain(DRAIN_TIMEOUT).await;
        Ok(())
    }

    /// Prints the rest, and returns the code that `--exit-code-from` selects, or else `code`.
    async fn finish(&mut self, flags: &ForegroundArgs, code: i32) -> Result<i32> {
        self.drain().await?;
        let Some(service) = &flags.exit_code_from else {
            return Ok(code);
        };
        let code = self.codes.get(service).copied();
        code.with_context(|| format!("no container of {service} has reported an exit code"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tests::{loaded, parse_flags};

    #[test]
    fn flags_select_the_services_to_print_and_to_stop() {
        let loaded = loaded(
            "services: {db: {image: a}, quiet: {image: a, attach: false}, web: {image: a, depends_on: [db]}}",
        );
        let select = |flags: &str| {
            let args: UpArgs = parse_flags(&flags.split(' ').collect::<Vec<_>>());
            let found = Selection::new(&loaded, &args, args.foreground.as_ref().unwrap()).ok()?;
            Some(
                [found.attached, found.owned]
                    .map(|names| Vec::from_iter(names).join(" "))
                    .join(" / "),
            )
        };
        assert_eq!(select("--foreground").unwrap(), "db web / db quiet web");
        assert_eq!(select("--no-attach db").unwrap(), "web / db quiet web");
        assert_eq!(select("--no-attach quiet web").unwrap(), "web / web");
        assert_eq!(select("--no-attach missing"), None);
        assert_eq!(select("--attach quiet").unwrap(), "quiet / db quiet web");
        assert_eq!(select("--foreground web").unwrap(), "web / web");
        assert_eq!(select("--attach-dependencies web").unwrap(), "db web / web");
        assert_eq!(select("--exit-code-from web db"), None);
        assert!(parse_flags::<UpArgs>(&["web"]).foreground.is_none());
    }
}
