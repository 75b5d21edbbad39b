//! Services with a `build` section: `docker build` creates their images on this machine, and they
//! are copied to the nodes without a registry.
//!
//! Pods are annotated with the id of the image, so that a new image with the same name causes a
//! rollout.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use futures::StreamExt as _;
use kontiki_client::api::ApiClient;
use kontiki_client::json::{items, text};
use kontiki_local_engine::images::{self, LocalImage};
use serde_json::Value;

use crate::mapping::Mapping;
use crate::project::Project;

/// Annotation of pods with the id of the image that was built for them.
const IMAGE_ID_ANNOTATION: &str = "kontiki.io/built-image";

/// The `build` section of a service.
#[derive(Debug, PartialEq, Eq)]
pub struct Build {
    /// The position in the Compose file, for errors.
    path_in_file: String,
    image: String,
    /// The arguments of `docker build`.
    args: Vec<String>,
    /// The text of `dockerfile_inline`.
    dockerfile: Option<String>,
    /// Whether an existing image is rebuilt too.
    is_always: bool,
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
    let mut args = vec!["build".to_owned(), format!("--tag={image}")];
    let dockerfile = build.text("dockerfile_inline")?;
    match build.text("dockerfile")? {
        _ if dockerfile.is_some() => args.push("--file=-".to_owned()),
        // For a remote context, Docker resolves the Dockerfile relative to it.
        Some(file) if !context.starts_with('/') => args.push(format!("--file={file}")),
        Some(file) => args.push(format!("--file={}", Path::new(&context).join(file).display())),
        None => {}
    }
    for (key, flag) in [
        ("target", "target"),
        ("network", "network"),
        ("shm_size", "shm-size"),
        ("tags", "tag"),
        ("cache_from", "cache-from"),
    ] {
        args.extend(build.strings(key)?.iter().map(|value| format!("--{flag}={value}")));
    }
    for (key, flag) in
        [("args", "build-arg"), ("labels", "label"), ("additional_contexts", "build-context")]
    {
        args.extend(
            build.pairs(key)?.iter().map(|(name, value)| format!("--{flag}={name}={value}")),
        );
    }
    for (key, flag) in [("no_cache", "--no-cache"), ("pull", "--pull")] {
        args.extend(build.flag(key)?.then(|| flag.to_owned()));
    }
    let ssh = build.take("ssh").unwrap_or_default();
    for (id, key) in ssh.as_object().into_iter().flatten() {
        // Without a key, it is the SSH agent.
        args.push(match text(key) {
            "" => format!("--ssh={id}"),
            key => format!("--ssh={id}={key}"),
        });
    }
    for host in build.strings("extra_hosts")? {
        args.push(format!("--add-host={}", host.replacen('=', ":", 1)));
    }
    for grant in build.list("secrets") {
        let key = text(&grant["source"]);
        let source = match secrets[key]["environment"].as_str() {
            Some(variable) => format!("env={variable}"),
            None => format!("src={}", text(&secrets[key]["file"])),
        };
        let id = grant["target"].as_str().unwrap_or(key);
        args.push(format!("--secret=id={id},{source}"));
    }
    let path_in_file = build.path_in_file.clone();
    build.finish();
    args.extend(["--".to_owned(), context]);
    Ok(Some(Build { path_in_file, image: image.to_owned(), args, dockerfile, is_always }))
}

impl Build {
    fn run(&self) -> Result<()> {
        let (path_in_file, image) = (&self.path_in_file, &self.image);
        let docker = Command::new("docker").args(&self.args).stdin(Stdio::piped()).spawn();
        let mut docker = docker.with_context(|| {
            format!("{path_in_file}: failed to run docker; install it, or build the image {image} yourself")
        })?;
        if let (Some(mut stdin), Some(dockerfile)) = (docker.stdin.take(), &self.dockerfile) {
            // If the write fails, Docker has exited and printed its own error.
            let _ = stdin.write_all(dockerfile.as_bytes());
        }
        ensure!(docker.wait()?.success(), "{path_in_file}: failed to build the image {image}");
        Ok(())
    }
}

/// Builds missing images, or all of them if `rebuild` is set, and copies them to the nodes.
pub async fn run(project: &mut Project, rebuild: bool, client: &ApiClient) -> Result<()> {
    if project.services.iter().all(|it| it.builds.is_empty()) {
        return Ok(());
    }
    if let Err(error) = images::engine().await {
        if rebuild {
            return Err(error);
        }
        eprintln!("note: skipping the build, so nodes have to pull the images: {error:#}");
        return Ok(());
    }
    let nodes = images::node_names(client).await?;
    let mut built = Vec::new();
    for build in project.services.iter().flat_map(|it| &it.builds) {
        if rebuild || build.is_always || LocalImage::find(&build.image).await.is_err() {
            build.run()?;
        }
        let local = LocalImage::find(&build.image).await?;
        let mut results = images::copy_to_nodes(client, &nodes, &build.image, Some(&local));
        while let Some(outcome) = results.next().await {
            // A node that cannot be reached gets no pods either, or pulls the image later.
            if let Err(error) = outcome {
                eprintln!("note: {error:#}");
            }
        }
        built.push((build.image.clone(), local.id.clone()));
    }
    for service in &mut project.services {
        let template = &mut service.workload["spec"]["template"];
        let id_of =
            |container: &Value| built.iter().rfind(|(name, _)| container["image"] == **name);
        let ids: Vec<&str> = items(&template["spec"]["containers"])
            .iter()
            .filter_map(id_of)
            .map(|(_, id)| id.as_str())
            .collect();
        if !ids.is_empty() {
            template["metadata"]["annotations"][IMAGE_ID_ANNOTATION] = ids.join(",").into();
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::mapping::Warnings;

    #[test]
    fn build_section_becomes_docker_arguments() {
        let warnings = Warnings::default();
        let command_line = |build: Value| {
            let mut service =
                Mapping::new("services.web", json!({"build": build}), &warnings).unwrap();
            let secrets = json!({"npm": {"file": "/srv/npmrc"}});
            let build = take(&mut service, "web", false, &secrets).unwrap().unwrap();
            build.args.join(" ")
        };
        let whole = json!({"context": "/srv", "dockerfile": "Dev", "target": "run", "args": {"A": "1", "B": null},
            "secrets": [{"source": "npm"}], "ssh": {"default": null}, "sbom": true});
        assert_eq!(
            command_line(whole),
            "build --tag=web --file=/srv/Dev --target=run --build-arg=A=1 --ssh=default --secret=id=npm,src=/srv/npmrc -- /srv"
        );
        assert_eq!(
            command_line(json!({"context": "https://example.com/web.git", "dockerfile": "Dev"})),
            "build --tag=web --file=Dev -- https://example.com/web.git"
        );
        assert_eq!(
            warnings.into_vec(),
            ["services.web.build.sbom is ignored: the image is built without it"]
        );
    }
}
