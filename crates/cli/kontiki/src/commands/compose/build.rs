//! Services with a `build` section: `docker build` creates their images on this machine, and they are copied to the nodes
//! without a registry.
//!
//! Pods are annotated with the id of the image, so that a new image with the same name causes a rollout.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use futures::StreamExt as _;
use serde_json::{Value, json};

use super::keys::Keys;
use super::names::Names;
use super::project::Project;
use crate::commands::image::{self, Local};
use crate::https::Client;
use crate::kubeconfig::Which;

/// Annotation of pods with the id of the image that was built for them.
const BUILT: &str = "kontiki.io/built-image";

/// The `build` section of a service.
#[derive(Debug, PartialEq, Eq)]
pub struct Build {
    /// The position in the Compose file, for errors.
    at: String,
    /// The image's name.
    image: String,
    /// The arguments of `docker build`.
    args: Vec<String>,
}

/// Reads the `build` section of a service, if there is one.
pub fn take(service: &mut Keys<'_>, names: &Names, image: &str) -> Result<Option<Build>> {
    let at = service.path("build");
    let mut build = match service.take("build") {
        None => return Ok(None),
        Some(Value::Object(fields)) => Keys::new(&at, Value::Object(fields), service.notes)?,
        Some(context) => Keys::new(&at, json!({"context": context}), service.notes)?,
    };
    let context = build.text("context")?.unwrap_or_else(|| ".".to_owned());
    let is_far = context.contains("://") || context.starts_with("git@");
    let context = if is_far {
        context
    } else {
        names.folder.join(context).display().to_string()
    };
    let mut args = vec!["build".to_owned(), "--tag".to_owned(), image.to_owned()];
    if let Some(file) = build.text("dockerfile")? {
        // Docker looks for it in the context if that is somewhere else.
        let file = if is_far {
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
    Ok(Some(Build { at, image, args }))
}

impl Build {
    fn run(&self) -> Result<()> {
        let (at, image) = (&self.at, &self.image);
        let status = Command::new("docker").args(&self.args).status();
        let status = status.with_context(|| {
            format!("{at}: the command docker does not run here: install it, or make the image {image} yourself")
        })?;
        if !status.success() {
            bail!("{at}: the image {image} could not be built");
        }
        Ok(())
    }
}

/// Builds missing images, or all of them if `anew` is set, and copies them to the nodes.
pub async fn run(project: &mut Project, anew: bool, which: &Which) -> Result<()> {
    if project.services.iter().all(|it| it.build.is_none()) {
        return Ok(());
    }
    if let Err(error) = image::engine().await {
        if anew {
            return Err(error);
        }
        eprintln!("note: no image is built here, nodes have to get them: {error:#}");
        return Ok(());
    }
    let client = Client::new(which.serving_access().await?)?;
    let nodes = image::nodes(&client).await?;
    let mut built = Vec::new();
    for build in project.services.iter().filter_map(|it| it.build.as_ref()) {
        if anew || Local::find(&build.image).await.is_err() {
            build.run()?;
        }
        let local = Local::find(&build.image).await?;
        let mut sent = image::sent(&client, &nodes, &build.image, Some(&local));
        while let Some(outcome) = sent.next().await {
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
            template["metadata"]["annotations"][BUILT] = id.as_str().into();
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::keys::Notes;
    use super::*;

    #[test]
    fn docker_is_told_what_the_file_says() {
        let notes = Notes::default();
        let names = Names {
            folder: "/srv/shop".into(),
            ..Names::default()
        };
        let told = |build: Value| {
            let mut service = Keys::new("services.web", json!({"build": build}), &notes).unwrap();
            let build = take(&mut service, &names, "shop-web").unwrap().unwrap();
            build.args.join(" ")
        };
        assert_eq!(told(json!("./web")), "build --tag shop-web /srv/shop/./web");
        let whole = json!({"context": "web", "dockerfile": "Dev", "target": "run", "args": ["A=1", "B"], "ssh": []});
        assert_eq!(
            told(whole),
            "build --tag shop-web --file /srv/shop/web/Dev --target run --build-arg A=1 --build-arg B /srv/shop/web"
        );
        let far = "https://example.com/web.git";
        assert_eq!(
            told(json!({"context": far, "dockerfile": "Dev"})),
            format!("build --tag shop-web --file Dev {far}")
        );
        assert_eq!(notes.into_vec(), ["services.web.build.ssh is ignored"]);
    }
}
