//! `kontiki compose watch`: updates containers when files change, as `develop.watch` says.
//!
//! ```text
//! inotify ─▶ a batch of paths ─▶ rules ─▶ rebuild ─▶ sync ─▶ restart ─▶ exec
//! ```

mod events;
pub(crate) mod patterns;
mod rules;
mod sync;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_actions::release::OnFailure;
use kontiki_client::api::ApiClient;
use kontiki_client::typed::running;
use kontiki_io::output;
use kontiki_runtime::Capabilities;

use self::events::Tree;
use self::rules::{Action, Rule};
use self::sync::Files;
use crate::apply::{self, UpOptions};
use crate::cluster::{Cluster, Replica};
use crate::command::{ProjectArgs, print_notes};
use crate::images::{self, ImageArgs};
use crate::lifecycle::{self, RestartArgs};
use crate::load::Loaded;
use crate::project::Project;
use crate::releases::LockArgs;
use crate::signals::{INTERRUPTED, Signals};
use crate::{Warnings, exec, secrets, up};

#[derive(Debug, clap::Args)]
pub(crate) struct WatchArgs {
    /// Services to watch, with those that they depend on [default: all]
    pub services: Vec<String>,
    /// Do not build and start the services first
    #[arg(long)]
    no_up: bool,
    /// Do not print the output of builds
    #[arg(long)]
    quiet: bool,
}

/// Watches until it is interrupted, which leaves the services running. Returns the exit code.
pub(crate) async fn run(target: &ProjectArgs, loaded: &Loaded, args: &WatchArgs) -> Result<i32> {
    let mut watcher = Watcher::new(target, loaded, &loaded.names(&args.services, true))?;
    watcher.is_quiet = args.quiet;
    let mut signals = Signals::new()?;
    let watching = async {
        if !args.no_up {
            watcher.start_services(&args.services).await?;
        }
        watcher.run().await
    };
    tokio::select! {
        Err(error) = watching => Err(error),
        _ = signals.recv() => Ok(INTERRUPTED),
    }
}

pub(crate) struct Watcher<'a> {
    target: &'a ProjectArgs,
    loaded: &'a Loaded,
    rules: Vec<Rule>,
    tree: Tree,
    is_quiet: bool,
}

/// What a batch of changes calls for.
#[derive(Default)]
struct Work<'a> {
    rebuild: BTreeSet<&'a String>,
    sync: BTreeMap<&'a String, Files>,
    restart: BTreeSet<&'a String>,
    exec: Vec<(&'a String, &'a exec::Options)>,
}

impl<'a> Work<'a> {
    fn new(rules: &'a [Rule], changed: &BTreeSet<PathBuf>) -> Self {
        let mut work = Self::default();
        for rule in rules {
            if !changed.iter().any(|path| rule.matches(path)) {
                continue;
            }
            work.add_files(rule, changed);
            match &rule.action {
                Action::Sync => {}
                Action::Rebuild => work.rebuild.extend([&rule.service]),
                Action::Restart => work.restart.extend([&rule.service]),
                Action::Exec(options) => work.exec.push((&rule.service, options)),
            }
        }
        work
    }

    fn add_files(&mut self, rule: &'a Rule, paths: &BTreeSet<PathBuf>) {
        for path in paths.iter().filter(|path| rule.matches(path)) {
            if let Some(target) = rule.target_of(path) {
                self.sync.entry(&rule.service).or_default().insert(target, path.clone());
            }
        }
    }
}

impl<'a> Watcher<'a> {
    /// Starts to collect changes, so that none is missed while the services start.
    pub fn new(
        target: &'a ProjectArgs,
        loaded: &'a Loaded,
        services: &BTreeSet<String>,
    ) -> Result<Self> {
        let warnings = Warnings::default();
        let mut rules = Vec::new();
        for name in services {
            rules.extend(rules::of_service(name, &loaded.document["services"][name], &warnings)?);
        }
        print_notes(warnings);
        ensure!(!rules.is_empty(), "no selected service has a path to watch in `develop.watch`");
        let tree = Tree::new(&rules)?;
        Ok(Self { target, loaded, rules, tree, is_quiet: false })
    }

    /// Handles changes, and only returns with an error. A failed update is reported, and the next
    /// change is handled as usual.
    pub async fn run(mut self) -> Result<()> {
        let cluster = self.target.open_loaded(self.loaded).await?;
        let api = self.target.api().await?;
        let mut initial = Work::default();
        for rule in self.rules.iter().filter(|it| it.syncs_initially) {
            initial.add_files(rule, &self.tree.list(&self.rules)?);
        }
        self.update(&cluster, &api, &initial).await;
        println!("Watching for changes");
        loop {
            let changed = self.tree.changes(&self.rules).await?;
            self.update(&cluster, &api, &Work::new(&self.rules, &changed)).await;
        }
    }

    async fn update(&self, cluster: &Cluster, api: &ApiClient, work: &Work<'_>) {
        let report = |service: &str, outcome: Result<()>| {
            if let Err(error) = outcome {
                output::warn(&format!("failed to update {service}: {error:#}"));
            }
        };
        for service in &work.rebuild {
            report(service, self.rebuild(api, service).await);
        }
        let mut outdated: BTreeSet<&String> = BTreeSet::new();
        for (service, files) in &work.sync {
            let synced = sync_service(cluster, api, service, files).await;
            outdated.extend(synced.is_err().then_some(*service));
            report(service, synced);
        }
        for service in work.restart.difference(&outdated) {
            let has_synced = self.rules.iter().any(|it| it.service == **service && it.syncs());
            report(service, self.restart(service, has_synced).await);
        }
        for (service, options) in work.exec.iter().filter(|it| !outdated.contains(it.0)) {
            report(service, run_hook(cluster, api, service, options).await);
        }
    }

    /// Starts services, with new images for those that are watched.
    async fn start_services(&self, services: &[String]) -> Result<()> {
        let warnings = Warnings::default();
        self.apply(async {
            let (cluster, mut project) = up::plan(self.target, self.loaded, &warnings).await?;
            print_notes(warnings);
            project.select(services, true);
            for build in project.services.iter_mut().flat_map(|it| &mut it.builds) {
                build.is_always |= self.rules.iter().any(|rule| build.is_of(&rule.service));
                build.is_quiet = self.is_quiet;
            }
            let api = self.target.api().await?;
            images::provide(&mut project, &cluster, &api, ImageArgs::default()).await?;
            crate::storage::prepare(&cluster, &api, &mut project, &Default::default()).await?;
            Ok((cluster, project))
        })
        .await
    }

    async fn rebuild(&self, api: &ApiClient, service: &str) -> Result<()> {
        println!("Rebuilding {service}");
        self.apply(async {
            let (cluster, mut project) =
                up::plan(self.target, self.loaded, &Warnings::default()).await?;
            project.select(&[service.to_owned()], false);
            for build in project.services.iter_mut().flat_map(|it| &mut it.builds) {
                build.is_quiet = self.is_quiet;
            }
            images::provide(&mut project, &cluster, api, ImageArgs::REBUILD).await?;
            project.recreate(&[]);
            crate::storage::prepare(&cluster, api, &mut project, &Default::default()).await?;
            Ok((cluster, project))
        })
        .await
    }

    /// Applies the project that `prepare` returns. On servers, that is a release like any other.
    async fn apply(&self, prepare: impl Future<Output = Result<(Cluster, Project)>>) -> Result<()> {
        let prepare = Box::pin(prepare);
        let cluster = self.target.open_loaded(self.loaded).await?;
        if !secrets::is_on_servers(&cluster).await? {
            let (cluster, mut project) = prepare.await?;
            return apply::up(&cluster, &mut project, &up_options()).await;
        }
        let lock = self.target.lock(&cluster, "compose watch", LockArgs::default()).await?;
        let releasing = async {
            let (mut cluster, mut project) = prepare.await?;
            let options = up_options();
            apply::wait_for_migrations(&cluster, options.timeout).await?;
            let source = (&mut project, self.loaded.folder.as_path());
            up::release::up(self.target, (&lock, OnFailure::Keep), &mut cluster, source, options)
                .await
        };
        lock.hold(Box::pin(releasing)).await
    }

    async fn restart(&self, service: &str, has_synced: bool) -> Result<()> {
        // A restart changes the workloads, so an earlier view of them is outdated.
        let cluster = self.target.open_loaded(self.loaded).await?;
        let services = vec![service.to_owned()];
        let is_on_containerd = |replica: &Replica| {
            let id = replica.status().and_then(|it| it.container_id.as_deref());
            id.is_some_and(|id| id.starts_with(Capabilities::CONTAINERD.name))
        };
        if has_synced && cluster.replicas(&services).await?.iter().any(is_on_containerd) {
            output::warn(&format!(
                "on containerd, a restart of {service} discards synced files outside of volumes. \
                 Use the action `rebuild` instead."
            ));
        }
        lifecycle::restart(&cluster, None, &RestartArgs { services, ..RestartArgs::default() })
            .await
    }
}

fn up_options() -> UpOptions {
    let timeout = Duration::from_secs(up::WAIT_SECONDS);
    UpOptions { wait: false, keep_orphans: true, timeout }
}

async fn running_replicas(cluster: &Cluster, service: &str) -> Result<Vec<Replica>> {
    let mut replicas = cluster.replicas(&[service.to_owned()]).await?;
    replicas.retain(|it| {
        it.pod.metadata.deletion_timestamp.is_none() && it.status().and_then(running).is_some()
    });
    ensure!(
        !replicas.is_empty(),
        "the service has no running container. See `kontiki compose ps --all`."
    );
    Ok(replicas)
}

async fn sync_service(
    cluster: &Cluster,
    api: &ApiClient,
    service: &str,
    files: &Files,
) -> Result<()> {
    sync::run(api, &running_replicas(cluster, service).await?, files).await?;
    println!("Synced {} changes to {service}", files.len());
    Ok(())
}

async fn run_hook(
    cluster: &Cluster,
    api: &ApiClient,
    service: &str,
    options: &exec::Options,
) -> Result<()> {
    for replica in running_replicas(cluster, service).await? {
        let code = exec::run_in(api, &replica, options).await?;
        ensure!(code == 0, "the command of `exec` has exited with code {code}");
    }
    Ok(())
}
