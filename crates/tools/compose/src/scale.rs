//! `up --scale`, which overrides the number of a service's containers.

use anyhow::{Context as _, Result, bail, ensure};

use crate::load::Loaded;
use crate::networks;

#[derive(Debug, Default, clap::Args)]
pub(crate) struct ScaleArgs {
    /// Run this many containers of a service, instead of the number in the file; repeatable
    #[arg(long, value_name = "SERVICE=NUM", value_parser = parse)]
    scale: Vec<(String, i32)>,
}

fn parse(text: &str) -> Result<(String, i32)> {
    let (service, count) = text.split_once('=').unwrap_or((text, ""));
    let count = count.parse().ok().filter(|it| *it >= 0);
    Ok((service.to_owned(), count.context("expected SERVICE=NUM, such as web=3")?))
}

impl ScaleArgs {
    /// Changes the project as if its file had these numbers.
    pub fn apply(&self, loaded: &mut Loaded) -> Result<()> {
        for (name, count) in &self.scale {
            let failed = format!("cannot scale {name}");
            let Some(service) = loaded.document["services"].get_mut(name) else {
                bail!("{failed}: the project has no such service, or its profile is not active");
            };
            if let Some(host) = networks::host_of(service) {
                bail!("{failed}: it runs in the pods of {host}. Scale that service instead.");
            }
            ensure!(
                service["deploy"]["mode"] != "global",
                "{failed}: it has one container on each node. Remove `deploy.mode: global`."
            );
            ensure!(
                *count <= 1 || service["container_name"].is_null(),
                "{failed}: several containers cannot share one name. Remove the service's \
                 container_name."
            );
            service["scale"] = (*count).into();
            service["deploy"]["replicas"] = (*count).into();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Existing;
    use crate::command::tests::{loaded, parse_flags};
    use crate::mapping::Warnings;

    fn scaled(flag: &str) -> Result<Loaded> {
        let mut loaded = loaded(
            "name: shop
services:
  web: {image: a, deploy: {replicas: 2}}
  db: {image: a, container_name: db}
  guest: {image: a, network_mode: 'service:web'}
  each: {image: a, deploy: {mode: global}}",
        );
        parse_flags::<ScaleArgs>(&["--scale", flag]).apply(&mut loaded).map(|()| loaded)
    }

    #[test]
    fn flag_overrides_the_file() {
        for (name, count) in [("web", 5), ("db", 0)] {
            let loaded = scaled(&format!("{name}={count}")).unwrap();
            let empty = Existing::new("shop", "shop", Vec::new()).unwrap();
            let project = crate::convert(loaded, &empty, &Warnings::default()).unwrap();
            let service = project.services.iter().find(|it| it.name == name).unwrap();
            assert_eq!(service.workload.to_json()["spec"]["replicas"], count);
        }
    }

    #[test]
    fn impossible_numbers_are_refused() {
        for text in ["web", "web=", "web=-1", "web=1=2", "web=4294967296"] {
            assert!(parse(text).is_err(), "{text}");
        }
        for (flag, expected) in [
            ("wbe=2", "no such service"),
            ("db=2", "container_name"),
            ("guest=2", "pods of web"),
            ("each=2", "each node"),
        ] {
            let error = scaled(flag).err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
