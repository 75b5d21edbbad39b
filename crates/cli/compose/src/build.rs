//! Services with a `build` section: `docker build` creates their images on this machine, and they are copied to the nodes
//! without a registry.
//!
//! Pods are annotated with the id of the image, so that a new image with the same name causes a rollout.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use futures::StreamExt as _;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_local::images::{self, LocalImage};
use serde_json::{Value, json};

use super::mapping::Mapping;
use super::names::ProjectContext;
use super::project::Project;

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
}

/// Reads the `build` section of a service, if there is one.
pub fn take(
    service: &mut Mapping<'_>,
    names: &ProjectContext,
    image: &str,
) -> Result<Option<Build>> {
    let path_in_file = service.path("build");
    let section = match service.take("build") {
        None => return Ok(None),
        Some(section @ Value::Object(_)) => section,
        Some(context) => json!({"context": context}),
    };
    let mut build = Mapping::new(&path_in_file, section, service.warnings)?;
    let context = build.text("context")?.unwrap_or_else(|| ".".to_owned());
    let is_remote = context.contains("://") || context.starts_with("git@");
    let context = if is_remote {
        context
    } else {
        names.folder.join(context).display().to_string()
    };
    let mut args = vec!["build".to_owned(), "--tag".to_owned(), image.to_owned()];
    if let Some(file) = build.text("dockerfile")? {
        // For a remote context, Docker resolves the Dockerfile relative to it.
        let file = if is_remote {
            file
        } else {
            Path::new(&context).join(file).display().to_string()
        };
        args.extend(["--file".to_owned(), file]);
    }
    if let Some(target) = build.text("target")? {
        args.extend(["--target".to_owned(), target]);
    }
    for (name, value) in build.pairs("args")? {
        // Without a value, the argument has the value of the environment variable.
        let value = value.map(|value| format!("={value}")).unwrap_or_default();
        args.extend(["--build-arg".to_owned(), name + &value]);
    }
    build.finish();
    args.push(context);
    let image = image.to_owned();
    Ok(Some(Build {
        path_in_file,
        image,
        args,
    }))
}

impl Build {
    fn run(&self) -> Result<()> {
        let (path_in_file, image) = (&self.path_in_file, &self.image);
        let status = Command::new("docker").args(&self.args).status();
        let status = status.with_context(|| {
            format!("{path_in_file}: failed to run docker; install it, or build the image {image} yourself")
        })?;
        if !status.success() {
            bail!("{path_in_file}: failed to build the image {image}");
        }
        Ok(())
    }
}

/// Builds missing images, or all of them if `rebuild` is set, and copies them to the nodes.
pub async fn run(project: &mut Project, rebuild: bool, kubeconfig: &KubeconfigArgs) -> Result<()> {
    if project.services.iter().all(|it| it.build.is_none()) {
        return Ok(());
    }
    if let Err(error) = images::engine().await {
        if rebuild {
            return Err(error);
        }
        eprintln!("note: skipping the build, so nodes have to pull the images: {error:#}");
        return Ok(());
    }
    let client = kubeconfig.api_client().await?;
    let nodes = images::node_names(&client).await?;
    let mut built = Vec::new();
    for build in project.services.iter().filter_map(|it| it.build.as_ref()) {
        if rebuild || LocalImage::find(&build.image).await.is_err() {
            build.run()?;
        }
        let local = LocalImage::find(&build.image).await?;
        let mut results = images::copy_to_nodes(&client, &nodes, &build.image, Some(&local));
        while let Some(outcome) = results.next().await {
            // A node that cannot be reached gets no pods either, or pulls the image later.
            if let Err(error) = outcome {
                eprintln!("note: {error:#}");
            }
        }
        built.push((build.image.clone(), local.id.clone()));
    }
    for service in &mut project.services {
        let template = &mut service.objects[0]["spec"]["template"];
        let image = &template["spec"]["containers"][0]["image"];
        if let Some((_, id)) = built.iter().find(|(name, _)| *image == **name) {
            template["metadata"]["annotations"][IMAGE_ID_ANNOTATION] = id.as_str().into();
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mapping::Warnings;

    #[test]
    fn build_section_becomes_docker_arguments() {
        let warnings = Warnings::default();
        let names = ProjectContext {
            folder: "/srv/shop".into(),
            ..ProjectContext::default()
        };
        let command_line = |build: Value| {
            let mut service =
                Mapping::new("services.web", json!({"build": build}), &warnings).unwrap();
            let build = take(&mut service, &names, "shop-web").unwrap().unwrap();
            build.args.join(" ")
        };
        assert_eq!(
            command_line(json!("./web")),
            "build --tag shop-web /srv/shop/./web"
        );
        let whole = json!({"context": "web", "dockerfile": "Dev", "target": "run", "args": ["A=1", "B"], "ssh": []});
        assert_eq!(
            command_line(whole),
            "build --tag shop-web --file /srv/shop/web/Dev --target run --build-arg A=1 --build-arg B /srv/shop/web"
        );
        let remote = "https://example.com/web.git";
        assert_eq!(
            command_line(json!({"context": remote, "dockerfile": "Dev"})),
            format!("build --tag shop-web --file Dev {remote}")
        );
        assert_eq!(warnings.into_vec(), ["services.web.build.ssh is ignored"]);
    }
}
