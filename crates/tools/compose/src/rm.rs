//! `kontiki compose rm`: removes stopped services.
//!
//! This deletes whole workloads and never single pods, because a controller would replace a deleted
//! pod.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use kontiki_client::safeguards;
use serde_json::Value;

use crate::cluster::{Cluster, Existing, is_named};
use crate::command::ProjectArgs;
use crate::lifecycle::{self, StopArgs};
use crate::load::Loaded;
use crate::names::{NAME, kind_of, label_of, name_of};
use crate::service::is_headless;
use crate::storage::CLAIM;
use crate::storage::anonymous::is_anonymous;
use crate::workload::{Record, Workload};
use crate::{apply, data_loss, origin, ps};

const NOTHING_TO_REMOVE: &str = "No stopped containers";

#[derive(Debug, Default, clap::Args)]
pub struct RmArgs {
    /// Services to remove [default: all]
    pub services: Vec<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub force: bool,
    /// Stop the services first
    #[arg(short, long)]
    pub stop: bool,
    /// Delete their anonymous volumes too
    #[arg(short, long)]
    pub volumes: bool,
}

/// `file` is the Compose file, if the project's name came from it.
pub(crate) async fn run(
    target: &ProjectArgs,
    cluster: &Cluster,
    file: Option<&Loaded>,
    mut args: RmArgs,
) -> Result<()> {
    cluster.check_services(&args.services)?;
    if args.services.is_empty()
        && let Some(file) = file
    {
        args.services = origin::own_services(&cluster.existing, file).await;
        if args.services.is_empty() {
            eprintln!("{NOTHING_TO_REMOVE}");
            return Ok(());
        }
    }
    if args.stop {
        let stop = StopArgs { services: args.services.clone(), timeout: None };
        lifecycle::stop(cluster, None, &stop).await?;
    }
    let rows = ps::list(cluster, &[], true).await?;
    let states = Vec::from_iter(rows.iter().map(|it| (it.service.as_str(), it.state)));
    let (workloads, kept) = select(&cluster.existing, &args.services, &states);
    for service in kept {
        eprintln!(
            "note: {service} is not removed, because it has running containers, or shares its pod \
             with a service that is not removed"
        );
    }
    if workloads.is_empty() {
        eprintln!("{NOTHING_TO_REMOVE}");
        return Ok(());
    }
    let services = workloads.iter().flat_map(|it| Record::of(it).services.into_values());
    println!("Going to remove {}", Vec::from_iter(services).join(", "));
    let objects = objects(&cluster.existing, &workloads, args.volumes);
    if !args.force && !target.confirm.yes {
        // As in Docker Compose, `rm` asks on any cluster, and also reads the answer from a pipe.
        if let Some(servers) = safeguards::describe_servers(&target.kubeconfig)? {
            for volume in data_loss::volumes(cluster, &objects) {
                eprintln!("Going to delete {volume}, on the cluster {servers}");
            }
        }
        if !confirm()? {
            return Ok(());
        }
    }
    apply::delete_all(cluster, &objects).await
}

fn confirm() -> Result<bool> {
    println!("Are you sure? [y/N]");
    let mut answer = String::new();
    let length = std::io::stdin().read_line(&mut answer).context("cannot read the answer")?;
    ensure!(length > 0, "nothing was removed. Add --force to remove without being asked.");
    Ok(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}

/// Returns the workloads to remove, and the requested services that have stopped containers but
/// cannot be removed. `states` has the service and the state of each container.
fn select<'a>(
    existing: &'a Existing,
    named: &[String],
    states: &[(&str, &str)],
) -> (Vec<&'a Workload>, BTreeSet<String>) {
    let mut workloads = Vec::new();
    let mut kept = BTreeSet::new();
    for workload in &existing.workloads {
        let services = Vec::from_iter(Record::of(workload).services.into_values());
        let own = || states.iter().filter(|(service, _)| services.iter().any(|it| it == service));
        let is_removable = |(service, state): &&(&str, &str)| {
            *state == "exited" && (named.is_empty() || named.iter().any(|it| is_named(service, it)))
        };
        if own().next().is_some() && own().all(|it| is_removable(&it)) {
            workloads.push(workload);
        } else {
            kept.extend(own().filter(is_removable).map(|(service, _)| (*service).to_owned()));
        }
    }
    (workloads, kept)
}

/// The objects to delete: the workloads, the Services of their published ports, and with
/// `with_volumes` their anonymous volumes. Headless Services stay, because the containers of
/// `compose run` resolve names through them.
fn objects<'a>(
    existing: &'a Existing,
    removed: &[&Workload],
    with_volumes: bool,
) -> Vec<&'a Value> {
    let containers: BTreeSet<String> =
        removed.iter().flat_map(|it| Record::of(it).services.into_keys()).collect();
    let is_removed = |object: &&Value| match kind_of(object) {
        "Service" => {
            let mut published = existing.services.iter().filter(|it| !is_headless(it));
            containers.contains(label_of(object, NAME))
                && published.any(|it| it.metadata.name.as_deref() == Some(name_of(object)))
        }
        CLAIM if with_volumes && is_anonymous(object) => {
            let users = existing.workloads.iter();
            let mut users =
                users.filter(|it| it.mounted(CLAIM).contains(name_of(object))).peekable();
            users.peek().is_some() && users.all(|it| removed.contains(&it))
        }
        _ => existing.as_workload(object).is_some_and(|it| removed.contains(&it)),
    };
    existing.own.iter().filter(is_removed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::converted;

    fn existing() -> Existing {
        let (project, _) = converted(
            "services:
  web: {image: a, ports: ['80:80'], volumes: ['/cache', 'data:/data']}
  guest: {image: a, network_mode: 'service:web'}
  db: {image: a, volumes: ['/state']}
volumes: {data: {}}",
        );
        Existing::new("shop", "shop", project.objects().collect()).unwrap()
    }

    #[test]
    fn only_workloads_whose_containers_are_all_stopped_and_named_are_removed() {
        let existing = existing();
        let states =
            [("web", "exited"), ("guest", "exited"), ("db", "exited"), ("db", "restarting")];
        let (workloads, kept) = select(&existing, &[], &states);
        assert_eq!(Vec::from_iter(workloads.iter().map(|it| it.name())), ["web"]);
        assert_eq!(Vec::from_iter(kept), ["db"]);
        let (workloads, kept) = select(&existing, &["guest".to_owned()], &states);
        assert!(workloads.is_empty());
        assert_eq!(Vec::from_iter(kept), ["guest"]);
    }

    #[test]
    fn only_own_anonymous_volumes_are_deleted_and_only_on_request() {
        let existing = existing();
        let web = existing.workloads.iter().find(|it| it.name() == "web").unwrap();
        let names = |with_volumes: bool| {
            BTreeSet::from_iter(objects(&existing, &[web], with_volumes).into_iter().map(name_of))
        };
        assert_eq!(names(false), ["web", "web-published"].into());
        let mut anonymous = web.mounted(CLAIM);
        assert!(anonymous.remove("shop-data") && anonymous.len() == 1);
        assert_eq!(&names(true) - &names(false), anonymous);
    }
}
