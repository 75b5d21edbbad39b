//! Builds the images of services that have a `build` section, by running `docker build` on this
//! machine.

mod classic;

use std::io::ErrorKind;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use kontiki_client::json::{items, text};
use kontiki_io::output;
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use crate::cluster::Existing;
use crate::load::Loaded;
use crate::mapping::{Mapping, Warnings};
use crate::pull;

#[derive(Debug, clap::Args)]
pub(crate) struct BuildArgs {
    /// Services to build [default: all]
    pub services: Vec<String>,
    /// Also build the services that the named ones depend on
    #[arg(long)]
    with_dependencies: bool,
    /// Set a build argument; repeatable
    #[arg(long, value_name = "NAME=VALUE")]
    build_arg: Vec<String>,
    /// Do not use the cache of earlier builds
    #[arg(long)]
    no_cache: bool,
    /// Pull newer versions of the base images
    #[arg(long)]
    pull: bool,
    /// Push the images of services that have an `image`
    #[arg(long)]
    push: bool,
    /// SSH agent or keys for the build; `default` is your agent
    #[arg(long, value_name = "ID[=PATH]")]
    ssh: Option<String>,
    /// Do not print the output of builds
    #[arg(short, long)]
    quiet: bool,
}

/// The name and the value of a flag of `docker build`.
type Flag = (&'static str, String);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Dockerfile {
    /// A path, which may be relative to the context.
    File(String),
    Inline(String),
}

/// The `build` section of a service.
#[derive(Debug, PartialEq, Eq)]
pub struct Build {
    /// The position in the Compose file, for errors.
    path_in_file: String,
    pub(crate) image: String,
    /// An absolute path, or a URL.
    context: String,
    dockerfile: Dockerfile,
    flags: Vec<Flag>,
    /// The service's `platform`, or else `build.platforms`.
    platforms: Vec<String>,
    /// Whether the image is built even if it already exists.
    pub(crate) is_always: bool,
    pub(crate) is_quiet: bool,
}

/// Reads the `build` section of a service, if there is one. `secrets` is the top-level section.
pub(crate) fn take(
    service: &mut Mapping<'_>,
    image: &str,
    is_always: bool,
    secrets: &Value,
) -> Result<Option<Build>> {
    if !service.has("build") {
        return Ok(None);
    }
    let mut build = service.nested("build")?;
    let context = build.text("context")?.unwrap_or_else(|| ".".to_owned());
    let dockerfile = match (build.text("dockerfile_inline")?, build.text("dockerfile")?) {
        (Some(text), _) => Dockerfile::Inline(text),
        (None, file) => Dockerfile::File(file.unwrap_or_else(|| "Dockerfile".to_owned())),
    };
    let mut flags = vec![("tag", image.to_owned())];
    for (key, flag) in [
        ("target", "target"),
        ("network", "network"),
        ("shm_size", "shm-size"),
        ("tags", "tag"),
        ("cache_from", "cache-from"),
    ] {
        flags.extend(build.strings(key)?.into_iter().map(|value| (flag, value)));
    }
    for (key, flag) in
        [("args", "build-arg"), ("labels", "label"), ("additional_contexts", "build-context")]
    {
        flags.extend(build.pairs(key)?.iter().map(|(name, it)| (flag, format!("{name}={it}"))));
    }
    for (key, flag) in [("no_cache", "no-cache"), ("pull", "pull")] {
        flags.extend(build.flag(key)?.then(|| (flag, "true".to_owned())));
    }
    let ssh = build.take("ssh").unwrap_or_default();
    for (id, key) in ssh.as_object().into_iter().flatten() {
        // Without a key, it is the SSH agent.
        flags.push(match text(key) {
            "" => ("ssh", id.clone()),
            key => ("ssh", format!("{id}={key}")),
        });
    }
    for host in build.strings("extra_hosts")? {
        flags.push(("add-host", host.replacen('=', ":", 1)));
    }
    for grant in build.list("secrets") {
        let key = text(&grant["source"]);
        let source = match secrets[key]["environment"].as_str() {
            Some(variable) => format!("env={variable}"),
            None => format!("src={}", text(&secrets[key]["file"])),
        };
        let id = grant["target"].as_str().unwrap_or(key);
        flags.push(("secret", format!("id={id},{source}")));
    }
    let platform = service.text("platform")?;
    let platforms = build.strings("platforms")?;
    let path_in_file = build.path_in_file.clone();
    build.finish();
    Ok(Some(Build {
        path_in_file,
        image: image.to_owned(),
        context,
        dockerfile,
        flags,
        platforms: platform.map_or(platforms, |it| vec![it]),
        is_always,
        is_quiet: false,
    }))
}

/// `arm64` for `linux/arm64/v8`. Docker also accepts an architecture alone, and the kernel's names.
fn architecture_of(platform: &str) -> &str {
    match platform.split('/').nth(1).unwrap_or(platform) {
        "x86_64" | "x86-64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

impl Build {
    pub(crate) fn is_of(&self, service: &str) -> bool {
        self.path_in_file == format!("services.{service}.build")
    }

    /// Chooses the platform to build for, so that the nodes can run the image. `None` leaves the
    /// choice to the engine. `nodes` has the known architectures of the nodes, and `engine` is the
    /// architecture of the Docker Engine.
    pub(crate) fn platform_for(&self, nodes: &[String], engine: &str) -> Result<Option<String>> {
        if self.platforms.is_empty() {
            return Ok(kontiki_local_engine::store::foreign_platform(nodes, engine));
        }
        let can_run =
            |it: &&String| nodes.is_empty() || nodes.iter().any(|node| node == architecture_of(it));
        // The engine's own architecture needs no emulation.
        let usable = self.platforms.iter().filter(can_run);
        match usable.min_by_key(|it| architecture_of(it) != engine) {
            Some(platform) => Ok(Some(platform.clone())),
            None => bail!(
                "{}: the image is for {}, but the nodes have {}. Change `platform` or \
                 `build.platforms`.",
                self.path_in_file,
                self.platforms.join(", "),
                nodes.join(", ")
            ),
        }
    }

    /// Whether the file accepts an image of this architecture.
    pub(crate) fn allows(&self, architecture: &str) -> bool {
        self.platforms.is_empty()
            || self.platforms.iter().any(|it| architecture_of(it) == architecture)
    }

    /// Builds the image for a cluster whose nodes have these architectures.
    pub(crate) async fn run_for(&self, nodes: &[String], engine: &str) -> Result<()> {
        let platform = self.platform_for(nodes, engine)?;
        let flags = Vec::from_iter(platform.clone().map(|it| ("platform", it)));
        // An attestation records the time of the build, so it would give an unchanged image a new
        // ID.
        let built = self.run(&flags, &[("BUILDX_NO_DEFAULT_ATTESTATIONS", "1")]).await;
        match platform.filter(|it| architecture_of(it) != engine) {
            None => built,
            Some(platform) => built.with_context(|| {
                format!(
                    "failed to build for {platform} on an {engine} engine (if the engine lacks \
                     that platform, set up emulation with QEMU, or set DOCKER_HOST to an engine \
                     that has it)"
                )
            }),
        }
    }

    /// Builds the image. `flags` override the flags from the Compose file.
    async fn run(&self, flags: &[Flag], env: &[(&str, &str)]) -> Result<()> {
        let failed = || format!("{}: failed to build the image {}", self.path_in_file, self.image);
        let flags = [&self.flags, flags].concat();
        let mut command = Command::new("docker");
        command.args(self.arguments(&flags)).envs(env.iter().copied());
        if self.is_quiet {
            command.stdout(Stdio::null());
        }
        let mut docker = match command.stdin(Stdio::piped()).kill_on_drop(true).spawn() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return classic::run(self, &flags).await.with_context(failed);
            }
            spawned => spawned.context("failed to run docker").with_context(failed)?,
        };
        if let (Some(mut stdin), Dockerfile::Inline(text)) = (docker.stdin.take(), &self.dockerfile)
        {
            // If the write fails, Docker has exited and printed its own error.
            let _ = stdin.write_all(text.as_bytes()).await;
        }
        ensure!(docker.wait().await?.success(), failed());
        Ok(())
    }

    /// The arguments of the `docker` command.
    fn arguments(&self, flags: &[Flag]) -> Vec<String> {
        let file = match &self.dockerfile {
            Dockerfile::Inline(_) => "-".to_owned(),
            // For a remote context, Docker resolves the Dockerfile relative to it.
            Dockerfile::File(file) if !self.context.starts_with('/') => file.clone(),
            Dockerfile::File(file) => Path::new(&self.context).join(file).display().to_string(),
        };
        let mut arguments = vec!["build".to_owned(), format!("--file={file}")];
        arguments.extend(flags.iter().map(|(name, value)| format!("--{name}={value}")));
        arguments.extend(self.is_quiet.then(|| "--quiet".to_owned()));
        arguments.extend(["--".to_owned(), self.context.clone()]);
        arguments
    }
}

/// `kontiki compose build`. It needs no cluster, because `up` and `run` upload the images.
pub(crate) async fn run_locally(loaded: &Loaded, args: &BuildArgs) -> Result<()> {
    let mut flags = Vec::new();
    for entry in &args.build_arg {
        // A name without a value takes the value of the project's variable.
        flags.push(match loaded.variables.get(entry) {
            Some(value) => ("build-arg", format!("{entry}={value}")),
            None => ("build-arg", entry.clone()),
        });
    }
    flags.extend(args.no_cache.then(|| ("no-cache", "true".to_owned())));
    flags.extend(args.pull.then(|| ("pull", "true".to_owned())));
    flags.extend(args.ssh.clone().map(|ssh| ("ssh", ssh)));
    let names = loaded.names(&args.services, args.with_dependencies);
    let empty = Existing::new(&loaded.name, &loaded.former_name, Vec::new())?;
    let warnings = Warnings::default();
    let project = crate::convert(loaded.clone(), &empty, &warnings)?;
    let notes = warnings.into_vec();
    let mut has_built = false;
    for mut build in project.services.into_iter().flat_map(|it| it.builds) {
        let Some(name) = names.iter().find(|name| build.is_of(name)) else {
            continue;
        };
        for note in notes.iter().filter(|it| it.starts_with(&build.path_in_file)) {
            eprintln!("note: {note}");
        }
        build.is_quiet = args.quiet;
        if !build.platforms.is_empty() {
            build.flags.push(("platform", build.platforms.join(",")));
        }
        build.run(&flags, &[]).await?;
        if args.push {
            for image in names_to_push(&loaded.document["services"][name]) {
                pull::push_to_registry(image, args.quiet).await?;
            }
        }
        has_built = true;
    }
    if !has_built {
        output::warn("no selected service has a `build` section");
    }
    Ok(())
}

/// A service's `image` and its `build.tags`. As with Compose, nothing is pushed without an `image`.
fn names_to_push(service: &Value) -> Vec<&str> {
    let Some(image) = service["image"].as_str() else {
        return Vec::new();
    };
    std::iter::once(image).chain(items(&service["build"]["tags"]).iter().map(text)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(service: Value, warnings: &Warnings) -> Build {
        let mut service = Mapping::new("services.web", service, warnings).unwrap();
        let secrets = json!({"npm": {"file": "/srv/npmrc"}});
        take(&mut service, "web", false, &secrets).unwrap().unwrap()
    }

    #[test]
    fn tags_are_pushed_with_the_image() {
        let build = json!({"tags": ["web:1"]});
        assert_eq!(names_to_push(&json!({"image": "web", "build": build})), ["web", "web:1"]);
        assert!(names_to_push(&json!({"build": build})).is_empty());
    }

    #[test]
    fn build_section_becomes_docker_arguments() {
        let warnings = Warnings::default();
        let command_line = |build: Value| {
            let build = read(json!({"build": build}), &warnings);
            build.arguments(&build.flags).join(" ")
        };
        let whole = json!({"context": "/srv", "dockerfile": "Dev", "target": "run", "args": {"A": "1", "B": null},
            "secrets": [{"source": "npm"}], "ssh": {"default": null}, "sbom": true});
        assert_eq!(
            command_line(whole),
            "build --file=/srv/Dev --tag=web --target=run --build-arg=A=1 --ssh=default --secret=id=npm,src=/srv/npmrc -- /srv"
        );
        assert_eq!(
            command_line(json!({"context": "https://example.com/web.git", "dockerfile": "Dev"})),
            "build --file=Dev --tag=web -- https://example.com/web.git"
        );
        assert_eq!(
            warnings.into_vec(),
            ["services.web.build.sbom is ignored: the image is built without this option"]
        );
    }

    #[test]
    fn platform_is_one_that_the_nodes_can_run() {
        let platform = |service: &Value, nodes: &[&str]| {
            let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
            read(service.clone(), &Warnings::default()).platform_for(&nodes, "arm64")
        };
        let plain = json!({"build": {}});
        assert_eq!(platform(&plain, &["amd64"]).unwrap().unwrap(), "linux/amd64");
        for nodes in [&[][..], &["arm64"], &["amd64", "arm64"]] {
            assert_eq!(platform(&plain, nodes).unwrap(), None);
        }
        let both = json!({"build": {"platforms": ["linux/amd64", "linux/arm64/v8"]}});
        assert_eq!(platform(&both, &["amd64"]).unwrap().unwrap(), "linux/amd64");
        assert_eq!(platform(&both, &["amd64", "arm64"]).unwrap().unwrap(), "linux/arm64/v8");
        let fixed = json!({"build": {}, "platform": "linux/x86_64"});
        assert_eq!(platform(&fixed, &["amd64", "arm64"]).unwrap().unwrap(), "linux/x86_64");
        let error = platform(&fixed, &["arm64"]).unwrap_err().to_string();
        assert!(error.contains("is for linux/x86_64, but the nodes have arm64"), "{error}");
    }
}
