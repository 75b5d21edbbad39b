//! A whole project: its services in the order in which they start, and the objects that they share.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::keys::{Keys, Notes};
use super::load::Loaded;
use super::names::{MANAGED_BY, MANAGER, Names, PART_OF, name};
use super::service::{self, Condition, Service};
use super::units::bytes;
use crate::files;

/// Size of a volume that says nothing of it (`x-size` does).
const VOLUME: &str = "1Gi";

/// A converted project.
#[derive(Debug)]
pub struct Project {
    /// Its name, which all its objects carry as `app.kubernetes.io/part-of`.
    pub name: String,
    /// Claims, ConfigMaps and Secrets.
    pub shared: Vec<Value>,
    /// The services, in the order of their dependencies.
    pub services: Vec<Service>,
}

/// Converts what was loaded. `called` wins over the name in the file, which wins over that of the folder.
pub fn convert(
    loaded: Loaded,
    called: Option<&str>,
    profiles: &[String],
    notes: &Notes,
) -> Result<Project> {
    let Loaded {
        folder,
        document,
        variables,
    } = loaded;
    let mut file = Keys::new("", document, notes)?;
    let in_file = file.text("name")?;
    let of_folder = folder
        .file_name()
        .map(|name| name.to_string_lossy().into_owned());
    let project = called.map(str::to_owned).or(in_file).or(of_folder);
    let mut names = Names {
        project: name(&project.unwrap_or_default()),
        folder,
        given: BTreeMap::new(),
    };
    if names.project.is_empty() {
        bail!("the project needs a name: give one with --project-name");
    }
    let mut shared = Vec::new();
    for section in ["volumes", "configs", "secrets"] {
        for (key, entry) in file.entries(section)? {
            shared.extend(part(section, &key, entry, &mut names, &variables)?);
        }
    }
    file.skip(&["version", "networks"]);
    let services = services(&mut file, &names, &variables, profiles)?;
    file.finish();
    Ok(Project {
        services: ordered(services)?,
        name: names.project,
        shared,
    })
}

/// The object behind a volume, a config or a secret; none for one that is there already.
fn part(
    section: &str,
    key: &str,
    mut entry: Keys<'_>,
    names: &mut Names,
    variables: &BTreeMap<String, String>,
) -> Result<Option<Value>> {
    let is_external = entry.flag("external")? == Some(true);
    if let Some(given) = entry.text("name")?.or(is_external.then(|| key.to_owned())) {
        names.given.insert(format!("{section}.{key}"), name(&given));
    }
    if is_external {
        entry.finish();
        return Ok(None);
    }
    let size = entry.text("x-size")?;
    let metadata = json!({
        "name": names.of(section, key),
        "labels": {PART_OF: names.project, MANAGED_BY: MANAGER},
    });
    if section == "volumes" {
        entry.skip(&["labels"]);
        entry.finish();
        let size = size
            .map(|size| bytes(&size))
            .transpose()?
            .map(|size| size.to_string());
        let size = size.unwrap_or_else(|| VOLUME.to_owned());
        return Ok(Some(
            json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata,
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}}}),
        ));
    }
    let (content, variable) = (entry.text("content")?, entry.text("environment")?);
    let content = match (content, variable, entry.text("file")?) {
        (Some(content), ..) => content,
        (_, Some(variable), _) => {
            let value = variables.get(&variable).cloned();
            value.with_context(|| format!("{}: the variable {variable} is not set", entry.at))?
        }
        (.., Some(file)) => files::read_verbatim(&names.folder.join(file))?,
        _ => bail!("{}: content, environment or file is expected", entry.at),
    };
    entry.skip(&["labels"]);
    entry.finish();
    Ok(Some(match section {
        "configs" => json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata,
            "data": {"content": content}}),
        _ => {
            use base64::Engine as _;
            let content = base64::engine::general_purpose::STANDARD.encode(content);
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": {"content": content}})
        }
    }))
}

fn services(
    file: &mut Keys<'_>,
    names: &Names,
    variables: &BTreeMap<String, String>,
    profiles: &[String],
) -> Result<Vec<Service>> {
    let mut enabled = Vec::new();
    let mut awaited = BTreeSet::new();
    for (service, mut keys) in file.entries("services")? {
        let own = keys.texts("profiles")?;
        if !own.is_empty() && !own.iter().any(|it| profiles.contains(it)) {
            continue;
        }
        for (other, condition) in service::dependencies(&mut keys.clone())? {
            if condition == Condition::Completed {
                awaited.insert(other);
            }
        }
        enabled.push((service, keys));
    }
    if enabled.is_empty() {
        bail!("the file names no services");
    }
    let converted = enabled.into_iter().map(|(service, keys)| {
        let is_awaited = awaited.contains(&service);
        service::convert(&service, keys, names, variables, is_awaited)
    });
    converted.collect()
}

/// Sorts services by their dependencies.
fn ordered(mut waiting: Vec<Service>) -> Result<Vec<Service>> {
    let names: BTreeSet<String> = waiting.iter().map(|it| it.name.clone()).collect();
    for service in &mut waiting {
        let (own, after) = (&service.name, &mut service.after);
        if let Some((other, _)) = after.iter().find(|(other, _)| !names.contains(other)) {
            bail!("services.{own}.depends_on: there is no service {other:?}");
        }
    }
    let mut ordered: Vec<Service> = Vec::new();
    while !waiting.is_empty() {
        let is_done = |name: &str| ordered.iter().any(|it| it.name == name);
        let next = waiting
            .iter()
            .position(|it| it.after.iter().all(|(other, _)| is_done(other)));
        let Some(next) = next else {
            let circle: Vec<&str> = waiting.iter().map(|it| it.name.as_str()).collect();
            bail!("depends_on goes round in a circle: {}", circle.join(", "));
        };
        ordered.push(waiting.remove(next));
    }
    Ok(ordered)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str, after: &[&str]) -> Service {
        Service {
            name: name.to_owned(),
            after: after
                .iter()
                .map(|it| ((*it).to_owned(), Condition::Started))
                .collect(),
            build: None,
            objects: Vec::new(),
        }
    }

    #[test]
    fn services_start_after_what_they_need() {
        let services = vec![
            service("web", &["api"]),
            service("api", &["db"]),
            service("db", &[]),
        ];
        let ordered = ordered(services).unwrap();
        let names: Vec<&str> = ordered.iter().map(|it| it.name.as_str()).collect();
        assert_eq!(names, ["db", "api", "web"]);
        let circle = super::ordered(vec![service("a", &["b"]), service("b", &["a"])]);
        assert!(circle.unwrap_err().to_string().contains("circle"));
        assert!(super::ordered(vec![service("a", &["b"])]).is_err());
    }
}
