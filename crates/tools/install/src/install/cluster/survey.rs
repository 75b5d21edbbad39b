//! The first half of `install cluster`: connects to the machines, and checks everything that can be
//! checked without changing them.

use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::join_all;
use kontiki_io::output;
use kontiki_local::words::counted;
use kontiki_settings::is_replica_key;
use kontiki_upgrade::is_older;

use super::backup_key::BackupKey;
use super::binaries::Binaries;
use super::checks::Checks;
use super::context::{self, Contexts};
use super::flags::ClusterFlags;
use super::plan::{self, Plan};
use super::settings::{self, BACKUP_TO, Values};
use super::ssh::{Session, Ssh};
use super::user_files;
use crate::install::protocol::{AdminRequest, ClusterState, Facts, Request};

/// The most machines of one run. Each needs a process of ssh, and probes all the others.
const MAX_MACHINES: usize = 64;

/// Checks the values of the settings that replicas apply, as a replica would. The caller provides
/// it, because only the server can parse a backup schedule or the destinations of notifications.
pub type CheckSettings = fn(&Values) -> Result<()>;

/// What the command has read on the user's computer.
pub struct Inputs {
    pub flags: ClusterFlags,
    pub backup_key: Option<BackupKey>,
    /// The settings that the flags name.
    given: Values,
    binaries: Binaries,
    check_settings: CheckSettings,
}

/// An installation that has passed all checks.
pub struct Survey {
    pub plan: Plan,
    /// `None` for a new cluster, and for one that cannot answer until its replicas are started.
    pub cluster: Option<ClusterState>,
    /// The name of the context.
    pub name: String,
    /// The cluster settings to store.
    pub settings: Values,
}

impl Inputs {
    pub fn read(flags: ClusterFlags, check_settings: CheckSettings) -> Result<Self> {
        ensure!(
            flags.machines.len() <= MAX_MACHINES,
            "one run can install at most {MAX_MACHINES} machines. Add the others in a second run."
        );
        flags.name.as_deref().map(context::check_name).transpose()?;
        user_files::check_lasts(&Contexts::read()?.file)?;
        Ok(Self {
            given: settings::given(&flags)?,
            backup_key: flags.backup_key.as_deref().map(BackupKey::load_or_generate).transpose()?,
            binaries: Binaries::new(flags.release.as_deref())?,
            check_settings,
            flags,
        })
    }

    /// Adds a session with each machine to `sessions`, and starts Kontiki in it.
    pub async fn connect(&mut self, ssh: &Ssh, sessions: &mut Vec<Session>) -> Result<()> {
        println!("Connecting to {}", counted(self.flags.machines.len(), "machine"));
        // The logins take turns, because each may ask the user a question.
        let mut sources = Vec::new();
        for destination in &self.flags.machines {
            let session = sessions.push_mut(ssh.start(destination)?);
            sources.push(session.log_in().await.and_then(|it| self.binaries.find(&it)));
        }
        let sources = self.all(sources)?;
        println!("Checking with Kontiki {}", self.binaries.version());
        let pairs = sessions.iter_mut().zip(&sources);
        let started = join_all(pairs.map(|(session, source)| session.run_binary(source))).await;
        self.all(started).map(drop)
    }

    pub async fn survey(&self, sessions: &mut [Session]) -> Result<Survey> {
        let flags = &self.flags;
        let inspected = join_all(sessions.iter_mut().map(|it| it.call(Request::Inspect))).await;
        let facts: Vec<Facts> = self.all(inspected)?;
        let cluster = existing_cluster(&mut sessions[0], &facts).await?;
        let plan = plan::make(flags, &facts, cluster.as_ref()).or_else(refuse)?;
        if let Some(cluster) = &cluster {
            self.check_version(&plan, cluster)?;
        }
        let authorities = plan::authorities(&facts[0]);
        let name =
            Contexts::read()?.choose_name(flags.name.as_deref(), &facts[0].name, authorities)?;
        let current = cluster.as_ref().map(|it| it.settings.clone()).unwrap_or_default();
        let is_unknown = cluster.is_none() && !authorities.is_empty();
        let settings = if is_unknown {
            // The survey is repeated once the cluster answers.
            Values::new()
        } else {
            settings::complete(
                self.given.clone(),
                flags,
                &name,
                self.backup_key.as_ref(),
                &current,
            )?
        };
        // An existing cluster checks the values itself, together with those that it has.
        if cluster.is_none() {
            let mut of_replicas = settings.clone();
            of_replicas.retain(|key, _| is_replica_key(key));
            (self.check_settings)(&of_replicas)?;
        }
        let backup_to = settings.get(BACKUP_TO).or(current.get(BACKUP_TO));
        let backup_dir = backup_to.map(Path::new).filter(|it| it.is_absolute());
        let checks = Checks { flags, plan: &plan, cluster: cluster.as_ref(), backup_dir };
        let problems = checks.run(sessions).await;
        if !problems.is_empty() {
            return refuse(problems);
        }
        Ok(Survey { plan, cluster, name, settings })
    }

    /// A machine with another release than the rest would skip the checks of `kontiki upgrade`.
    fn check_version(&self, plan: &Plan, cluster: &ClusterState) -> Result<()> {
        let own = self.binaries.version();
        let theirs = &cluster.version;
        let is_same = !is_older(own, theirs) && !is_older(theirs, own);
        ensure!(
            is_same || plan.machines.iter().all(|it| it.has_joined()),
            "cannot add machines with Kontiki {own}, because the cluster runs {theirs}. Run \
             `kontiki upgrade` first, or use the program of the cluster's release."
        );
        Ok(())
    }

    /// Returns the result of each machine, or reports all machines that have failed.
    fn all<T>(&self, outcomes: Vec<Result<T>>) -> Result<Vec<T>> {
        let mut results = Vec::new();
        let mut problems = Vec::new();
        for (outcome, destination) in outcomes.into_iter().zip(&self.flags.machines) {
            match outcome {
                Ok(result) => results.push(result),
                Err(error) => problems.push(format!("{destination}: {error:#}")),
            }
        }
        if problems.is_empty() { Ok(results) } else { refuse(problems) }
    }
}

impl Survey {
    pub fn print(&self) {
        let row = |machine: &plan::Planned| {
            let state = if machine.has_joined() { "installed" } else { "new" };
            let role = machine.describe_role().to_owned();
            vec![machine.facts.name.clone(), machine.address.to_string(), role, state.to_owned()]
        };
        println!();
        let rows = Vec::from_iter(self.plan.machines.iter().map(row));
        output::table(&["MACHINE", "ADDRESS", "ROLE", "STATE"], &rows);
        println!();
    }
}

/// Asks the first machine for the state of its cluster, if it has one.
async fn existing_cluster(first: &mut Session, facts: &[Facts]) -> Result<Option<ClusterState>> {
    let is_stopped = |facts: &Facts| {
        facts.replica.as_ref().is_some_and(|it| it.membership.has_joined && !it.is_running)
    };
    if plan::authorities(&facts[0]).is_empty() || is_stopped(&facts[0]) {
        return Ok(None);
    }
    match first.admin(AdminRequest::State).await {
        Ok(state) => Ok(Some(state)),
        // The cluster may lack a quorum until this command has started the stopped replicas.
        Err(_) if facts.iter().any(is_stopped) => Ok(None),
        Err(error) => Err(error).with_context(|| {
            format!(
                "the cluster of {} does not answer. Run `sudo kontiki doctor` on that machine. Cause",
                first.destination
            )
        }),
    }
}

fn refuse<T>(problems: Vec<String>) -> Result<T> {
    for problem in &problems {
        eprintln!("{problem}");
    }
    bail!(
        "nothing was installed, because the checks have found {}",
        counted(problems.len(), "problem")
    )
}
