//! Builds, pulls and uploads the images of a project before it is applied, and sets the image
//! reference of each container.
//!
//! ```text
//! pull ─▶ build ─▶ choose a source for each container ─▶ check architectures ─▶ upload or copy
//! ```
//! An image that no registry has is uploaded to the cluster, and is named by a digest of its
//! content. A rebuild then changes the pod template, and each revision keeps its own build.

mod copy;
mod deployed;
mod provider;
mod source;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_client::api::ApiClient;
use kontiki_io::output;
use kontiki_runtime::docker::NamedImage;

pub(crate) use self::deployed::name_in_file;
pub(crate) use self::provider::Provider;
use self::source::{Facts, Local, Source};
use crate::build::Build;
use crate::cluster::Cluster;
use crate::project::Project;
use crate::pull;
use crate::service::Service;
use crate::workload::Workload;

#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub(crate) struct ImageArgs {
    /// Rebuild all images, not just the missing ones
    #[arg(long)]
    build: bool,
    /// Do not build an image, even if it is missing
    #[arg(long, conflicts_with = "build")]
    no_build: bool,
    /// When to pull images [default: each service's `pull_policy`]
    #[arg(long, value_name = "POLICY")]
    pull: Option<PullPolicy>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum PullPolicy {
    Always,
    Missing,
    Never,
}

impl ImageArgs {
    pub const REBUILD: Self = Self { build: true, no_build: false, pull: None };

    pub fn builds(self) -> bool {
        self.build
    }

    pub fn always_pulls(self) -> bool {
        self.pull == Some(PullPolicy::Always)
    }

    /// Turns `--pull` into the `imagePullPolicy` of the containers, and returns the remaining
    /// flags. This is meant for the one-off containers of `compose run`. For a service, the changed
    /// policy causes a rollout.
    pub fn leave_pulls_to_nodes(self, project: &mut Project) -> Self {
        let policy = match self.pull {
            None => return self,
            Some(PullPolicy::Always) => "Always",
            Some(PullPolicy::Missing) => "IfNotPresent",
            Some(PullPolicy::Never) => "Never",
        };
        for service in &mut project.services {
            for container in &mut service.workload.pod_spec_mut().containers {
                container.image_pull_policy = Some(policy.to_owned());
            }
            service.builds.iter_mut().for_each(|it| it.is_always = false);
        }
        Self { pull: None, ..self }
    }
}

/// The images that this command has pulled or built, by name.
#[derive(Default)]
struct Updates {
    /// The images that a service of the project builds.
    buildable: BTreeSet<String>,
    built: BTreeSet<String>,
    /// The pulled images, each with the ID that it had before the pull.
    pulled: BTreeMap<String, Option<String>>,
}

impl Updates {
    fn new(project: &Project) -> Self {
        let builds = project.services.iter().flat_map(|it| &it.builds);
        Self { buildable: builds.map(|it| it.image.clone()).collect(), ..Self::default() }
    }
}

/// Where the image of one container comes from.
struct Choice {
    /// The image's name in the file.
    name: String,
    source: Source,
    local: Option<NamedImage>,
}

/// Builds and pulls images, sends the needed images to the cluster, and updates the containers to
/// refer to them. All images are checked before the first one is sent.
pub(crate) async fn provide(
    project: &mut Project,
    cluster: &Cluster,
    api: &ApiClient,
    mut args: ImageArgs,
) -> Result<()> {
    let provider = Provider::new(cluster, api).await;
    if let Err(error) = provider.engine() {
        if project.services.iter().any(|it| !it.builds.is_empty()) {
            ensure!(!args.build, "--build needs a Docker Engine: {error:#}");
            eprintln!("note: no image is built: {error:#}");
        }
        if args.pull == Some(PullPolicy::Always) {
            eprintln!(
                "note: there is no Docker Engine, so the nodes pull an image when a container \
                 starts. Add --force-recreate to replace unchanged containers too."
            );
            args = args.leave_pulls_to_nodes(project);
        }
    }
    let mut updates = Updates::new(project);
    if let Ok(engine) = provider.engine() {
        if args.pull == Some(PullPolicy::Always) {
            updates.pulled = pull_all(project, &provider, &updates.buildable, args).await?;
        }
        for build in needed_builds(project, &provider, args).await? {
            build.run_for(provider.architectures().await?, &engine.architecture().await?).await?;
            // Check the result, because Docker's classic builder may ignore the requested platform,
            // and use the platform of the base image or of cached layers.
            ensure!(
                has_usable_image(build, &provider).await?,
                "the engine did not build {} for the platform that the nodes need. Install \
                 Docker's buildx plugin, or set DOCKER_HOST to an engine of that platform.",
                build.image
            );
            updates.pulled.remove(&build.image);
            updates.built.insert(build.image.clone());
        }
    }
    assign(project, &provider, &updates, args).await
}

/// Updates the containers like [`provide`], but changes neither the engine nor the cluster. Returns
/// the images that would be built. Containers with such an image keep the image that they run now.
pub(crate) async fn preview(
    project: &mut Project,
    cluster: &Cluster,
    api: &ApiClient,
    args: ImageArgs,
) -> Result<Vec<String>> {
    let mut provider = Provider::new(cluster, api).await;
    provider.is_dry_run = true;
    let mut updates = Updates::new(project);
    if provider.engine().is_ok() {
        let builds = needed_builds(project, &provider, args).await?;
        updates.built.extend(builds.iter().map(|it| it.image.clone()));
    }
    assign(project, &provider, &updates, args).await?;
    Ok(updates.built.into_iter().collect())
}

/// Chooses the image source of every container first, and then delivers the images.
async fn assign(
    project: &mut Project,
    provider: &Provider<'_>,
    updates: &Updates,
    args: ImageArgs,
) -> Result<()> {
    let mut choices = Vec::new();
    for service in &project.services {
        choices.push(choose(service, provider, updates, args).await?);
    }
    for (service, choices) in project.services.iter_mut().zip(choices) {
        deliver(&mut service.workload, &choices, provider, updates, args).await?;
    }
    Ok(())
}

/// Whether the image comes from a `build` section without `image`. It then has a generated name,
/// which no registry knows.
fn is_unnamed(service: &Service, image: &str, project: &str) -> bool {
    let default = |name: &String| format!("{project}-{name}").to_ascii_lowercase();
    service.builds.iter().any(|it| it.image == image)
        && service.record.services.values().any(|name| image == default(name))
}

/// The builds to run: those that the user forces, and those whose image is missing or was built for
/// the wrong architecture.
async fn needed_builds<'a>(
    project: &'a Project,
    provider: &Provider<'_>,
    args: ImageArgs,
) -> Result<Vec<&'a Build>> {
    let mut needed: Vec<&Build> = Vec::new();
    if args.no_build {
        return Ok(needed);
    }
    for service in &project.services {
        for build in &service.builds {
            let is_forced = args.build || build.is_always && args.pull.is_none();
            let is_available = needed.iter().any(|it| it.image == build.image)
                || is_pulled_by_nodes(service, &build.image, provider, args)
                || has_usable_image(build, provider).await?;
            needed.extend((is_forced || !is_available).then_some(build));
        }
    }
    Ok(needed)
}

async fn has_usable_image(build: &Build, provider: &Provider<'_>) -> Result<bool> {
    Ok(match provider.find(&build.image).await? {
        Some(image) => build.allows(&image.architecture) && provider.can_run(&image).await?,
        None => false,
    })
}

/// Whether `pull_policy: always` applies to an image of a service.
fn is_pulled_by_nodes(
    service: &Service,
    image: &str,
    provider: &Provider<'_>,
    args: ImageArgs,
) -> bool {
    let mut users = service.workload.containers().iter().filter(|it| it.image.or_empty() == image);
    args.pull.is_none()
        && users.any(|it| it.image_pull_policy.as_deref() == Some("Always"))
        && !is_unnamed(service, image, &provider.cluster.project)
}

/// Implements `--pull always`, and returns the ID that each pulled image had before. As in Compose,
/// a failed pull is only a warning if the image can be built.
async fn pull_all(
    project: &Project,
    provider: &Provider<'_>,
    buildable: &BTreeSet<String>,
    args: ImageArgs,
) -> Result<BTreeMap<String, Option<String>>> {
    let mut names = BTreeSet::new();
    for service in &project.services {
        let all = service.workload.containers().iter().map(|it| it.image.or_empty());
        names.extend(all.filter(|name| {
            let is_rebuilt = args.build && buildable.contains(*name);
            provider::is_local_name(name)
                && !is_rebuilt
                && !is_unnamed(service, name, &provider.cluster.project)
        }));
    }
    let mut pulled = BTreeMap::new();
    for name in names {
        let before = provider.find(name).await?.map(|it| it.id);
        match provider.pull(name, false).await {
            Ok(()) => pulled.extend([(name.to_owned(), before)]),
            Err(error) if buildable.contains(name) => output::warn(&format!("{error:#}")),
            Err(error) => return Err(error),
        }
    }
    Ok(pulled)
}

/// Chooses the source of each container's image. Fails for an image that no node can run.
async fn choose(
    service: &Service,
    provider: &Provider<'_>,
    updates: &Updates,
    args: ImageArgs,
) -> Result<Vec<Choice>> {
    let stored = deployed::workload(&provider.cluster.existing, &service.workload);
    let mut choices = Vec::new();
    for container in service.workload.containers() {
        let name = container.image.or_empty();
        let is_built = updates.built.contains(name);
        let found = provider.find(name).await?;
        // A dry run skips the build, so the local image is not the one that would be used.
        let image = if is_built && provider.is_dry_run { None } else { found };
        let is_pulled = updates.pulled.contains_key(name);
        let is_unnamed = is_unnamed(service, name, &provider.cluster.project);
        let current = stored.and_then(|it| deployed::image(it, &container.name));
        let local = match &image {
            Some(image) => Some(Local {
                is_from_registry: (image.is_from_registry || is_pulled)
                    && !updates.buildable.contains(name),
                can_run: provider.can_run(image).await?,
            }),
            None => None,
        };
        let source = source::choose(Facts {
            local,
            is_uploaded: stored.is_some_and(|it| deployed::is_uploaded(it, &container.name, name)),
            is_pulled_by_nodes: !is_built && is_pulled_by_nodes(service, name, provider, args),
            needs_upload: match args.pull {
                Some(PullPolicy::Always) => {
                    let is_other_variant = image.as_ref().is_some_and(|it| it.is_other_variant);
                    is_pulled && (is_other_variant || !provider.may_copy().await?)
                }
                Some(PullPolicy::Never) => current != Some(name),
                _ => false,
            },
        });
        if (source == Source::Upload || is_pulled)
            && let Some(image) = &image
        {
            let checked = provider.check_platform(name, image).await;
            checked.with_context(|| format!("services.{}", service.name))?;
        }
        ensure!(
            !(args.no_build && is_unnamed && source == Source::Name && current != Some(name)),
            "services.{}: the image {name} does not exist. Build it, or leave out --no-build.",
            service.name
        );
        choices.push(Choice { name: name.to_owned(), source, local: image });
    }
    Ok(choices)
}

/// Sends the images of a workload to the cluster, and makes its containers refer to them.
async fn deliver(
    workload: &mut Workload,
    choices: &[Choice],
    provider: &Provider<'_>,
    updates: &Updates,
    args: ImageArgs,
) -> Result<()> {
    let stored = deployed::workload(&provider.cluster.existing, workload);
    let mut copied_ids = Vec::new();
    for (idx, Choice { name, source, local }) in choices.iter().enumerate() {
        let container = workload.containers()[idx].name.clone();
        let is_unchanged = stored.and_then(|it| deployed::image(it, &container)) == Some(name);
        let policy = &mut workload.pod_spec_mut().containers[idx].image_pull_policy;
        match args.pull {
            // Set `Never` only if the container's image has changed. If the image is unchanged, the
            // node already has it, and a new policy would needlessly replace the container.
            Some(PullPolicy::Never) if !is_unchanged && local.is_none() => {
                *policy = Some("Never".to_owned());
            }
            Some(PullPolicy::Never) if policy.as_deref() == Some("Never") => {}
            Some(PullPolicy::Never | PullPolicy::Missing) => {
                *policy = Some("IfNotPresent".to_owned());
            }
            Some(PullPolicy::Always) | None => {}
        }
        match (source, local, stored) {
            (Source::Upload, Some(image), _) => match provider.upload(name, image).await? {
                Some(uploaded) => {
                    deployed::set(workload, &container, &uploaded, Some(&image.architecture))?;
                }
                None => {
                    provider.copy(name).await?;
                    if provider.architectures().await?.len() > 1 {
                        deployed::require_architecture(workload, &image.architecture)?;
                    }
                    copied_ids.push(image.id.as_str());
                }
            },
            (Source::Deployed, _, Some(stored)) => {
                if !updates.built.contains(name) {
                    eprintln!(
                        "note: this machine has no usable image {name}, so {container} keeps the \
                         image that it runs now"
                    );
                }
                deployed::keep(workload, stored, &container)?;
            }
            (_, Some(image), _) => {
                let before = updates.pulled.get(name);
                if before.is_some() {
                    provider.copy(name).await?;
                }
                if !is_unchanged {
                    continue;
                }
                let Some(stored) = stored else { continue };
                let has_new_pull = before.is_some_and(|before| match choices {
                    [_] => pull::is_outdated(&stored.metadata, before.as_deref(), &image.id),
                    // With several containers, compare the IDs from before and after the pull. The
                    // annotation that `is_outdated` reads records only one image.
                    _ => before.as_ref() != Some(&image.id),
                });
                if has_new_pull || provider.runs_other_image(stored, &container, &image.id).await? {
                    pull::set_pulled(workload, &image.id);
                }
            }
            (_, None, _) => {}
        }
    }
    deployed::set_copied_ids(workload, stored, &copied_ids);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tests::parse_flags;
    use crate::tests::converted;

    #[test]
    fn pull_flag_overrides_the_policy_of_a_one_off_container() {
        let (mut project, _) = converted("services: {a: {build: ., pull_policy: build}}");
        let args: ImageArgs = parse_flags(&["--pull=never", "--no-build"]);
        let rest = args.leave_pulls_to_nodes(&mut project);
        assert!(rest.no_build && rest.pull.is_none());
        let service = &project.services[0];
        assert_eq!(service.workload.containers()[0].image_pull_policy.as_deref(), Some("Never"));
        assert!(!service.builds[0].is_always);
        assert!(is_unnamed(service, "shop-a", "shop"));
    }
}
