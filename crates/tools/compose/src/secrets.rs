//! On a cluster of servers, keeps the values of a project's variables in Secrets. Local clusters
//! behave as Docker Compose does, and use none of this.
//!
//! | Secret | holds | module |
//! |---|---|---|
//! | one for the project | each variable and each line of an `env_file` | `store` |
//! | one for each container | its environment, and the hidden words of its commands | `pods` |
//! | one for each config or secret that uses variables | the file | [`crate::shared`] |
//!
//! The last two have a `recipe`, from which `change` computes them again without the Compose files.
//!
//! ```text
//! load with the stored values ─▶ hide ─▶ convert ─▶ pods ─▶ apply ─▶ migration
//!                 marked load ─┘
//! ```

mod change;
pub mod command;
mod hide;
mod migration;
mod pods;
mod recipe;
mod shell;
mod store;
#[cfg(test)]
mod tests;

use anyhow::{Context as _, Result};
use kontiki_client::api::ApiClient;

use self::hide::Environments;
pub use self::migration::finish;
pub use self::pods::{drop_unselected, has_no_entrypoint, spec_hash};
pub use self::recipe::{RECIPE, RECIPE_KEY};
pub use self::store::is_store;
use crate::cluster::{Cluster, Existing};
use crate::domains::is_local_cluster;
use crate::load::stored::Stored;
use crate::load::tracker::{Place, Purpose, Tracker, Usage};
use crate::load::{Input, Loaded};
use crate::mapping::Warnings;
use crate::project::Project;
use crate::storage;
use crate::storage::site::Site;

/// Whether the project is on a cluster of servers. Stored values prove that it is, also to a user
/// who reaches the cluster through a tunnel and may not list its nodes.
pub async fn is_on_servers(cluster: &Cluster) -> Result<bool> {
    Ok(cluster.existing.own.iter().any(is_store) || !is_local_cluster(cluster).await?)
}

/// Loads a project. On servers, the cluster supplies the values that this machine lacks.
pub async fn load(cluster: &Cluster, input: &Input, warnings: &Warnings) -> Result<Loaded> {
    if !is_on_servers(cluster).await? {
        return input.load(None, warnings);
    }
    let stored = store::read(&cluster.existing)?;
    input.load(Some(&Tracker::new(&stored, Purpose::Release)), warnings)
}

/// Like [`load`], for a command that only needs the names of the services and volumes. On servers,
/// this also works if neither this machine nor the cluster has a required value.
pub async fn load_names(cluster: &Cluster, input: &Input) -> Result<Loaded> {
    match load(cluster, input, &Warnings::default()).await {
        Err(error) if is_on_servers(cluster).await? => load_without_values(input).ok_or(error),
        loaded => loaded,
    }
}

/// Returns `None` if a volume depends on a missing value, because `down -v` could then take an
/// external volume for one of the project.
fn load_without_values(input: &Input) -> Option<Loaded> {
    let stored = Stored::default();
    let tracker = Tracker::new(&stored, Purpose::Names);
    let loaded = input.load(Some(&tracker), &Warnings::default()).ok()?;
    let volumes = Place::Key { service: None, key: "volumes".to_owned(), can_hide: false };
    let mut uses = tracker.into_usage().uses.into_values().flatten();
    (!uses.any(|it| it.is_missing && it.place == volumes)).then_some(loaded)
}

/// Like [`storage::convert_for`]. On servers, the objects of the result have the values of
/// variables only in Secrets.
pub async fn convert_for(
    cluster: &mut Cluster,
    loaded: &Loaded,
    warnings: &Warnings,
) -> Result<Project> {
    let Some(input) = &loaded.for_servers else {
        return storage::convert_for(cluster, loaded, warnings).await;
    };
    cluster.existing.site = Site::of(cluster).await?;
    // Load the files again, because the cluster's values may have changed in the meantime.
    let mut resolved = Resolved::new(&cluster.existing, input, Purpose::Release)?;
    keep_scale(loaded, &mut resolved.loaded);
    let mut project = storage::convert_for(cluster, &resolved.loaded, warnings).await?;
    resolved.complete(&mut project, &cluster.existing, warnings)?;
    Ok(project)
}

/// Carries the effect of `up --scale` over to a project that was loaded again.
fn keep_scale(from: &Loaded, to: &mut Loaded) {
    for (name, service) in from.services().filter(|(_, it)| !it["scale"].is_null()) {
        if let Some(again) = to.document["services"].get_mut(name) {
            again["scale"] = service["scale"].clone();
            again["deploy"]["replicas"] = service["scale"].clone();
        }
    }
}

/// Before `up` changes the selected services, checks that they can read their Secrets, and says
/// which of them have to restart for that.
pub async fn announce(cluster: &Cluster, api: &ApiClient, project: &Project) -> Result<()> {
    shell::check(cluster, api, project).await?;
    if let Some(note) = migration::restart_note(&cluster.existing, project) {
        eprintln!("note: {note}");
    }
    Ok(())
}

/// A project that was loaded with a cluster's values, and is ready to be converted.
pub struct Resolved {
    /// The project without the values that have moved to `environments`.
    pub loaded: Loaded,
    environments: Environments,
    usage: Usage,
    before: Stored,
    after: Stored,
}

impl Resolved {
    pub fn new(existing: &Existing, input: &Input, purpose: Purpose) -> Result<Self> {
        let before = store::read(existing)?;
        let tracker = Tracker::new(&before, purpose);
        let mut loaded = input.load(Some(&tracker), &Warnings::default())?;
        let usage = tracker.into_usage();
        let marked = input
            .load_marked(&Tracker::new(&before, purpose))
            .context("cannot tell the values of variables from the text around them")?;
        if purpose == Purpose::Release {
            migration::check(existing, &loaded, &marked, &usage)?;
        }
        let mut after = store::updated(&before, &usage, &loaded.variables);
        let environments = hide::hide(&mut loaded, &marked, &mut after);
        Ok(Self { loaded, environments, usage, before, after })
    }

    /// Gives the containers of the converted project their Secrets.
    pub fn attach(&self, project: &mut Project, existing: &Existing) {
        pods::attach(project, &self.loaded, &self.environments, existing);
    }

    /// Like [`Self::attach`], and also stores the values and reports how they change.
    fn complete(
        &self,
        project: &mut Project,
        existing: &Existing,
        warnings: &Warnings,
    ) -> Result<()> {
        self.attach(project, existing);
        if self.after != Stored::default() {
            project.shared.insert(0, store::object(&self.after, &self.loaded.name, existing)?);
        }
        for note in store::notes(&self.before, &self.after, &self.usage, &self.loaded.variables) {
            warnings.push(note);
        }
        Ok(())
    }
}
