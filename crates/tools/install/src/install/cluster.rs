//! `kontiki install cluster`: installs a cluster on other machines, over SSH.
//!
//! The command runs `kontiki install server` or `agent` on each machine, so the result is the same
//! as that of an installation by hand. It keeps no state: each run asks the machines what they
//! have, and does what is missing.
//!
//! ```text
//! survey ─▶ first replica ─▶ settings ─▶ other machines ─▶ backup, notification ─▶ context ─▶ gaps
//! ```

mod api_address;
mod backup_key;
mod binaries;
mod checks;
mod context;
mod destination;
mod flags;
mod gaps;
mod password;
mod plan;
mod settings;
mod ssh;
mod survey;
mod user_files;

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::join_all;
use kontiki_base::retry::Policy;
use kontiki_findings::{Check, Finding};
use kontiki_pki::Token;
use kontiki_settings::NOTIFY_TO;

use self::context::Contexts;
pub use self::flags::ClusterFlags;
use self::plan::{Planned, Purpose, Role};
use self::settings::BACKUP_TO;
use self::ssh::{Session, Ssh};
pub use self::survey::CheckSettings;
use self::survey::{Inputs, Survey};
use super::protocol::{AdminRequest, ClusterState, Request};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub async fn run(flags: ClusterFlags, timeout: Duration, check: CheckSettings) -> Result<()> {
    let ssh = Ssh::new(flags.ssh_config.as_deref(), timeout)?;
    let inputs = Inputs::read(flags, check)?;
    let mut sessions = Vec::new();
    let outcome = check_and_install(inputs, &ssh, &mut sessions).await;
    join_all(sessions.iter_mut().map(Session::close)).await;
    outcome
}

async fn check_and_install(
    mut inputs: Inputs,
    ssh: &Ssh,
    sessions: &mut Vec<Session>,
) -> Result<()> {
    inputs.connect(ssh, sessions).await?;
    let mut survey = inputs.survey(sessions).await?;
    if !inputs.flags.dry_run && survey.plan.machines.iter().any(Planned::is_stopped_replica) {
        Installation { inputs: &inputs, ssh, survey: &survey }.start_replicas(sessions).await?;
        survey = inputs.survey(sessions).await?;
    }
    survey.print();
    if inputs.flags.dry_run {
        println!("All checks have passed. Nothing was installed, because this is a dry run.");
        return Ok(());
    }
    Installation { inputs: &inputs, ssh, survey: &survey }.run(sessions).await
}

/// The second half of the command, which changes the machines. Its methods take the sessions in the
/// order of the plan.
struct Installation<'a> {
    inputs: &'a Inputs,
    ssh: &'a Ssh,
    survey: &'a Survey,
}

impl Installation<'_> {
    async fn run(&self, sessions: &mut [Session]) -> Result<()> {
        if let Some(key) = &self.inputs.backup_key {
            key.save()?;
        }
        self.install_machines(sessions).await?;

        let mut gaps = Vec::new();
        let mut failed = Vec::new();
        let backups = self.try_backups(sessions, &mut gaps).await;
        if let Err(error) = &backups {
            gaps.push(format!("Backups do not work yet: {error:#}"));
            failed.push("backups");
        }
        let first = &mut sessions[0];
        if self.survey.settings.contains_key(NOTIFY_TO) {
            println!("Sending a test notification");
            if let Err(error) = first.admin::<()>(AdminRequest::TestNotifications).await {
                gaps.push(format!("Notifications do not work yet: {error:#}."));
                failed.push("notifications");
            }
        }
        let cluster: ClusterState = first.admin(AdminRequest::State).await?;
        self.save_context(first, &cluster, &mut gaps).await?;
        let mut findings: Vec<Finding> = first.admin(AdminRequest::Findings).await?;
        if backups.is_err() {
            // That failure is listed already.
            findings.retain(|it| it.check != Check::BACKUPS);
        }
        gaps.extend(gaps::list(&self.survey.plan, &cluster, &findings));
        if let Some(key) = self.inputs.backup_key.as_ref().filter(|it| it.is_private) {
            gaps.push(format!(
                "Nobody can restore the backups without {}. Copy it to a safe place, such as your \
                 password manager.",
                key.file.display()
            ));
        }
        self.print_summary(&cluster, &gaps);
        ensure!(
            failed.is_empty(),
            "the cluster is running, but its {} do not work. Fix the cause, and run this command \
             again.",
            failed.join(" and ")
        );
        Ok(())
    }

    /// Starts the stopped replicas all at once, because each waits for a quorum.
    async fn start_replicas(&self, sessions: &mut [Session]) -> Result<()> {
        println!("Starting the replicas that are stopped");
        let pairs = sessions.iter_mut().zip(&self.survey.plan.machines);
        let stopped = pairs.filter(|(_, machine)| machine.is_stopped_replica());
        let starts = stopped.map(|(session, machine)| self.install(session, machine, None));
        join_all(starts).await.into_iter().collect()
    }

    /// Installs one machine at a time, so that the cluster keeps its quorum if replicas restart.
    async fn install_machines(&self, sessions: &mut [Session]) -> Result<()> {
        let machines = &self.survey.plan.machines;
        let (first, others) = sessions.split_first_mut().context("no machine was named")?;
        announce(&machines[0]);
        self.install(first, &machines[0], None).await?;
        let values = self.survey.settings.clone();
        if !values.is_empty() {
            let keys = Vec::from_iter(values.keys().map(String::as_str));
            println!("Setting {}", keys.join(", "));
            let stored = first.admin::<()>(AdminRequest::Configure { values }).await;
            stored.context("cannot store the settings")?;
        }
        for (session, machine) in others.iter_mut().zip(&machines[1..]) {
            announce(machine);
            if machine.has_joined() {
                self.install(session, machine, None).await?;
                continue;
            }
            let role = if machine.role == Role::Replica { "server" } else { "node" }.to_owned();
            let token: String = first.admin(AdminRequest::CreateToken { role }).await?;
            let id = Token::parse(&token)?.id;
            // After a failure the token is kept until it expires, because the service may still be
            // trying to join.
            self.install(session, machine, Some(token)).await?;
            first.admin::<()>(AdminRequest::DeleteToken { id }).await?;
        }
        Ok(())
    }

    /// Installs a machine. With a token, it joins the first machine.
    async fn install(
        &self,
        session: &mut Session,
        machine: &Planned,
        token: Option<String>,
    ) -> Result<()> {
        let plan = &self.survey.plan;
        let mut arguments = plan.arguments(&self.inputs.flags, machine, Purpose::Install);
        arguments.push(format!("--timeout={}", self.ssh.service_timeout.as_secs()));
        if token.is_some() {
            let [api, _] = plan.machines[0].endpoints();
            arguments.extend([format!("--join={api}"), "--token-file=-".to_owned()]);
        }
        let install = async {
            if machine.lacks_nftables() {
                println!("    installing the package nftables");
                session.call::<()>(Request::InstallNftables).await?;
            }
            session.call::<()>(Request::Install { arguments, token }).await
        };
        install.await.with_context(|| {
            format!(
                "cannot install {}. Fix the cause, and run this command again to continue. Cause",
                machine.facts.name
            )
        })
    }

    /// Waits for a backup at the destination that the flags name, and checks that it would outlive
    /// the machines.
    async fn try_backups(&self, sessions: &mut [Session], gaps: &mut Vec<String>) -> Result<()> {
        let Some(destination) = self.survey.settings.get(BACKUP_TO) else { return Ok(()) };
        println!("Waiting for a backup");
        let location = self.wait_for_backup(&mut sessions[0], destination).await?;
        println!("    {location}");
        if !Path::new(&location).is_absolute() {
            return Ok(());
        }
        let pairs = sessions.iter_mut().zip(&self.survey.plan.machines);
        for (session, machine) in pairs.filter(|(_, it)| it.role == Role::Replica) {
            let request = Request::HasSharedBackup { file: location.clone().into() };
            if !session.call::<bool>(request).await? {
                gaps.push(format!(
                    "Backups can be lost together with a machine, because {destination} on {} is \
                     not a shared file system. Mount one there, or use an S3 bucket.",
                    machine.facts.name
                ));
                break;
            }
        }
        Ok(())
    }

    async fn wait_for_backup(&self, first: &mut Session, destination: &str) -> Result<String> {
        // A failure from before this run may be due to the settings that it has replaced.
        let old_failure = self.survey.cluster.as_ref().and_then(|it| it.backup_failure.as_ref());
        let is_at_destination = |location: &String| Path::new(location).starts_with(destination);
        let mut attempts = Policy::within(self.ssh.service_timeout, POLL_INTERVAL).start();
        while attempts.next().await {
            let state: ClusterState = first.admin(AdminRequest::State).await?;
            match (state.backup_failure, state.last_backup.filter(is_at_destination)) {
                (Some(failure), _) if Some(&failure) != old_failure || attempts.is_last() => {
                    bail!(failure.message)
                }
                (None, Some(location)) => return Ok(location),
                _ => {}
            }
        }
        bail!("none was completed within {} s.", self.ssh.service_timeout.as_secs())
    }

    async fn save_context(
        &self,
        first: &mut Session,
        cluster: &ClusterState,
        gaps: &mut Vec<String>,
    ) -> Result<()> {
        let Survey { plan, name, .. } = self.survey;
        let credentials = first.admin(AdminRequest::Credentials).await?;
        let flags = &self.inputs.flags;
        let (server, is_reached) =
            api_address::find(self.ssh, flags, plan, cluster, &credentials).await;
        if !is_reached {
            gaps.push(format!(
                "This computer cannot deploy yet, because it does not reach the API at {}. Open \
                 that port for it, and run this command again.",
                server.endpoint
            ));
        }
        // The file is read again, because another command may have changed it meanwhile.
        let contexts = Contexts::read()?;
        let authorities = crate::access::digests(&credentials.ca_pem);
        contexts.choose_name(Some(name), "", &authorities)?;
        contexts.save(name, &server, &credentials).context("cannot save the kubeconfig")?;
        println!(
            "\nThe current context in {} is now {name}, at https://{}.",
            contexts.file.display(),
            server.endpoint
        );
        Ok(())
    }

    fn print_summary(&self, cluster: &ClusterState, gaps: &[String]) {
        let target = match cluster.settings.get(settings::ADDRESS_POOL) {
            Some(pool) if pool.parse::<IpAddr>().is_ok() => pool,
            Some(_) => "the address that `kubectl get ingresses` shows after a deploy",
            None => "the public addresses of the machines",
        };
        println!("Point the DNS names of your sites at {target}.");
        println!("Then run `kontiki compose up --build` in the directory of a project.");
        if gaps.is_empty() {
            println!("\nThe checks have found nothing that is unprotected.");
            return;
        }
        println!("\nNot yet protected:");
        for gap in gaps {
            println!("  - {}", kontiki_io::output::single_line(gap));
        }
    }
}

fn announce(machine: &Planned) {
    let verb = if machine.has_joined() { "Updating" } else { "Installing" };
    println!("{verb} {}", machine.facts.name);
}
