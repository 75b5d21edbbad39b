//! `kontiki compose config`: prints the project as it was read, or only the names of its services,
//! volumes, networks, profiles or images.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, Result};
use kontiki_client::json::{items, text};
use kontiki_io::format::to_yaml;
use kontiki_io::output;
use serde_json::{Map, Value};

use crate::load::Loaded;

#[derive(Debug, clap::Args)]
pub struct ConfigArgs {
    /// Services to print, with those that they depend on [default: all]
    #[arg(value_name = "SERVICES")]
    pub names: Vec<String>,
    /// Format of the project
    #[arg(long, value_enum, default_value = "yaml")]
    format: Format,
    /// Write to this file instead of standard output
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Only check the files
    #[arg(short, long)]
    quiet: bool,
    /// Print the names of the services
    #[arg(long)]
    services: bool,
    /// Print the names of the volumes
    #[arg(long)]
    volumes: bool,
    /// Print the names of the networks
    #[arg(long)]
    networks: bool,
    /// Print the names of the profiles
    #[arg(long)]
    profiles: bool,
    /// Print the image of each service
    #[arg(long)]
    images: bool,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Format {
    Yaml,
    Json,
}

pub fn run(loaded: Loaded, args: &ConfigArgs) -> Result<()> {
    if args.quiet {
        return Ok(());
    }
    let text = render(loaded, args)?;
    match &args.output {
        Some(path) => std::fs::write(path, text)
            .with_context(|| format!("failed to write {}", path.display()))?,
        None => output::document(&text),
    }
    Ok(())
}

fn render(mut loaded: Loaded, args: &ConfigArgs) -> Result<String> {
    let lists =
        [(args.services, "services"), (args.volumes, "volumes"), (args.networks, "networks")];
    if let Some((_, section)) = lists.into_iter().find(|(is_asked, _)| *is_asked) {
        return Ok(lines(loaded.document[section].as_object().into_iter().flat_map(Map::keys)));
    }
    if args.profiles {
        let services = loaded.services().chain(&loaded.disabled);
        let profiles = services.flat_map(|(_, service)| items(&service["profiles"])).map(text);
        return Ok(lines(profiles.collect::<BTreeSet<_>>()));
    }
    loaded.select(&args.names, true);
    if args.images {
        let image = |(name, service): (&String, &Value)| match service["image"].as_str() {
            Some(image) => image.to_owned(),
            None => format!("{}-{name}", loaded.name).to_ascii_lowercase(),
        };
        return Ok(lines(loaded.services().map(image)));
    }
    let mut document = loaded.document;
    for section in ["secrets", "configs"] {
        let sources = document.get_mut(section).and_then(Value::as_object_mut);
        for source in sources.into_iter().flat_map(Map::values_mut).filter_map(Value::as_object_mut)
        {
            // The loader has added the variable's value, which may be a password.
            if source.contains_key("environment") {
                source.remove("content");
            }
        }
    }
    let text = match args.format {
        Format::Yaml => to_yaml(&document)?,
        Format::Json => serde_json::to_string_pretty(&document)? + "\n",
    };
    // The output is a Compose file, in which a single `$` would start a variable.
    Ok(text.replace('$', "$$"))
}

fn lines(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    names.into_iter().map(|name| name.as_ref().to_owned() + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tests::{loaded, parse_flags};

    const FILE: &str = "name: p
services:
  web: {build: ., depends_on: [db], command: 'echo $$A', environment: {A: 'no', B: '022'}, secrets: [s]}
  db: {image: pg, volumes: ['data:/d']}
  tool: {image: t, profiles: [z, a], volumes: ['tools:/t']}
volumes: {data: {}, tools: {}, unused: {}}
secrets: {s: {environment: TOKEN}}";

    fn config(file: &str, flags: &[&str]) -> String {
        render(loaded(file), &parse_flags(flags)).unwrap()
    }

    #[test]
    fn names_are_those_that_compose_prints() {
        assert_eq!(config(FILE, &["--services"]), "db\nweb\n");
        assert_eq!(config(FILE, &["--volumes"]), "data\n");
        assert_eq!(config(FILE, &["--networks"]), "default\n");
        assert_eq!(config(FILE, &["--profiles"]), "a\nz\n");
        assert_eq!(config(FILE, &["--images", "web"]), "pg\np-web\n");
        assert_eq!(config(FILE, &["--images", "db"]), "pg\n");
    }

    #[test]
    fn output_reads_back_as_the_same_project_and_has_no_secret() {
        for format in ["yaml", "json"] {
            let printed = config(FILE, &["--format", format]);
            assert!(printed.contains("$$A") && !printed.contains("canary"), "{printed}");
            assert_eq!(config(&printed, &["--format", format]), printed);
        }
    }
}
