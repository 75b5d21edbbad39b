//! A whole project: its services in the order in which they start, and the objects that they share.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail};
use kontiki_io::files;
use serde_json::{Value, json};

use super::load::Loaded;
use super::mapping::{Mapping, Warnings};
use super::names::{MANAGED_BY, MANAGER, PART_OF, ProjectContext, name};
use super::service::{self, Condition, Service};
use super::units::bytes;

/// The size of a volume without `x-size`.
const DEFAULT_VOLUME_SIZE: &str = "1Gi";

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

impl Project {
    /// All objects as YAML documents.
    pub fn to_yaml(&self) -> Result<String> {
        let documents: Vec<String> = self
            .shared
            .iter()
            .chain(self.services.iter().flat_map(|service| &service.objects))
            .map(serde_saphyr::to_string)
            .collect::<Result<_, _>>()?;
        Ok(documents.join("---\n"))
    }
}

/// Converts a loaded project. Its name is `project_name`, or else the name in the file, or else the folder's.
pub fn convert(
    loaded: Loaded,
    project_name: Option<&str>,
    profiles: &[String],
    warnings: &Warnings,
) -> Result<Project> {
    let Loaded {
        folder,
        document,
        variables,
        ..
    } = loaded;
    let mut file = Mapping::new("", document, warnings)?;
    let in_file = file.text("name")?;
    let folder_name = folder
        .file_name()
        .map(|name| name.to_string_lossy().into_owned());
    let project = project_name.map(str::to_owned).or(in_file).or(folder_name);
    let mut names = ProjectContext {
        project: name(&project.unwrap_or_default()),
        folder,
        explicit: BTreeMap::new(),
    };
    if names.project.is_empty() {
        bail!("the project has no name; specify one with --project-name");
    }
    let mut shared = Vec::new();
    for section in ["volumes", "configs", "secrets"] {
        for (key, entry) in file.entries(section)? {
            shared.extend(shared_object(section, &key, entry, &mut names, &variables)?);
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

/// The object for a volume, config or secret; `None` if it is external.
fn shared_object(
    section: &str,
    key: &str,
    mut entry: Mapping<'_>,
    names: &mut ProjectContext,
    variables: &BTreeMap<String, String>,
) -> Result<Option<Value>> {
    let is_external = entry.flag("external")? == Some(true);
    if let Some(explicit) = entry.text("name")?.or(is_external.then(|| key.to_owned())) {
        names
            .explicit
            .insert(format!("{section}.{key}"), name(&explicit));
    }
    if is_external {
        entry.finish();
        return Ok(None);
    }
    let size = entry.text("x-size")?;
    let metadata = json!({
        "name": names.object_name(section, key),
        "labels": {PART_OF: names.project, MANAGED_BY: MANAGER},
    });
    if section == "volumes" {
        entry.skip(&["labels"]);
        entry.finish();
        let size = match size {
            Some(size) => bytes(&size)?.to_string(),
            None => DEFAULT_VOLUME_SIZE.to_owned(),
        };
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
            value.with_context(|| {
                format!("{}: the variable {variable} is not set", entry.path_in_file)
            })?
        }
        (.., Some(file)) => files::read_verbatim(&names.folder.join(file))?,
        _ => bail!(
            "{}: expected content, environment or file",
            entry.path_in_file
        ),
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
    file: &mut Mapping<'_>,
    names: &ProjectContext,
    variables: &BTreeMap<String, String>,
    profiles: &[String],
) -> Result<Vec<Service>> {
    let mut enabled = Vec::new();
    let mut awaited = BTreeSet::new();
    for (service, mut keys) in file.entries("services")? {
        let own = keys.strings("profiles")?;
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
        bail!("the file defines no services");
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
            let cycle: Vec<&str> = waiting.iter().map(|it| it.name.as_str()).collect();
            bail!("depends_on has a cycle: {}", cycle.join(", "));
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
    fn services_are_sorted_by_dependencies() {
        let services = vec![
            service("web", &["api"]),
            service("api", &["db"]),
            service("db", &[]),
        ];
        let ordered = ordered(services).unwrap();
        let names: Vec<&str> = ordered.iter().map(|it| it.name.as_str()).collect();
        assert_eq!(names, ["db", "api", "web"]);
        let cycle = super::ordered(vec![service("a", &["b"]), service("b", &["a"])]);
        assert!(cycle.unwrap_err().to_string().contains("cycle"));
        assert!(super::ordered(vec![service("a", &["b"])]).is_err());
    }
}
