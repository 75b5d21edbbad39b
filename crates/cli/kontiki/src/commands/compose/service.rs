//! Translates a service into a workload, and into the Services by which other containers and the host reach it.
//!
//! As in Compose, other services can connect to its name on any port; a headless Service provides that. Published ports are in
//! a second Service, of type LoadBalancer.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use serde_json::{Map, Value, json};

use super::build::{self, Build};
use super::container::{self, set};
use super::keys::{Keys, scalar};
use super::mounts;
use super::names::{MANAGED_BY, MANAGER, Names, PART_OF, name};
use super::ports::{self, Port};
use super::units::seconds;

/// What one waits for before a service is started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// It runs.
    Started,
    /// It is ready.
    Healthy,
    /// It has ended well.
    Completed,
}

/// A converted service.
#[derive(Debug)]
pub struct Service {
    /// Its name in the file.
    pub name: String,
    /// Services that come first.
    pub after: Vec<(String, Condition)>,
    /// The `build` section, if there is one.
    pub build: Option<Build>,
    /// The workload and its Services.
    pub objects: Vec<Value>,
}

/// How a service ends, which decides about its kind.
#[derive(Clone, Copy, PartialEq)]
enum Restart {
    Always,
    OnFailure(Option<i64>),
    Never,
}

/// Converts a service. `is_awaited` says that another one waits for its end.
pub fn convert(
    service_name: &str,
    mut keys: Keys<'_>,
    names: &Names,
    variables: &BTreeMap<String, String>,
    is_awaited: bool,
) -> Result<Service> {
    let own = name(service_name);
    if own != service_name {
        let at = &keys.at;
        keys.notes.say(format!(
            "{at} is called {own}: names are lower case letters, digits and dashes"
        ));
    }
    let labels = json!({"app.kubernetes.io/name": own, PART_OF: names.project});
    let mut deploy = keys.within("deploy")?;
    let ports = ports::take(&mut keys)?;
    let mounted = mounts::take(&mut keys, names)?;
    let keeps_data = mounted.keeps_data;
    let image = image(&mut keys, names, service_name)?;
    let mut pod = container::take(&mut keys, &mut deploy, names, variables)?;
    pod.container.insert("name".into(), own.clone().into());
    pod.container.insert("image".into(), image.clone().into());
    let ports_declared: Vec<Value> = ports.iter().map(Port::declared).collect();
    set(&mut pod.container, "ports", ports_declared);
    set(&mut pod.container, "volumeMounts", mounted.mounts);
    set(&mut pod.fields, "volumes", mounted.volumes);
    set(&mut pod.fields, "affinity", placement(&mut deploy)?);
    let build = build::take(&mut keys, names, &image)?;
    let template = json!({"metadata": metadata(&mut keys, &labels)?, "spec": pod.into_spec()});

    let after = dependencies(&mut keys)?;
    let restart = restart(&mut keys, &mut deploy, is_awaited)?;
    let replicas = deploy.number("replicas")?.or(keys.number("scale")?);
    let update = update(&mut deploy, keeps_data)?;
    let mode = deploy.text("mode")?;
    deploy.skip(&["labels", "endpoint_mode"]);
    deploy.finish();
    keys.skip(&["profiles", "develop"]);
    keys.finish();

    let mode = mode.as_deref();
    let workload = workload(mode, restart, replicas, update, &labels, template);
    let mut objects = vec![workload];
    objects.extend(services(&labels, &ports));
    for (object, suffix) in objects.iter_mut().zip(["", "", "-published"]) {
        object["metadata"] = json!({"name": format!("{own}{suffix}"), "labels": labels});
        object["metadata"]["labels"][MANAGED_BY] = MANAGER.into();
    }
    Ok(Service {
        name: service_name.to_owned(),
        after,
        build,
        objects,
    })
}

/// The metadata of the pods. Compose's labels become annotations: they may hold anything, which Kubernetes' labels may not.
fn metadata(keys: &mut Keys<'_>, labels: &Value) -> Result<Value> {
    let notes = [keys.pairs("labels")?, keys.pairs("annotations")?].concat();
    let notes = notes
        .into_iter()
        .map(|(name, value)| (name, Value::from(value.unwrap_or_default())));
    let mut metadata = Map::new();
    metadata.insert("labels".into(), labels.clone());
    set(&mut metadata, "annotations", notes.collect::<Map<_, _>>());
    Ok(metadata.into())
}

fn image(keys: &mut Keys<'_>, names: &Names, service: &str) -> Result<String> {
    match keys.text("image")? {
        Some(image) => Ok(image),
        None if keys.has("build") => Ok(format!("{}-{service}", names.project)),
        None => bail!("{}: neither image nor build is named", keys.at),
    }
}

/// What a service waits for.
pub fn dependencies(keys: &mut Keys<'_>) -> Result<Vec<(String, Condition)>> {
    let at = keys.path("depends_on");
    let names: Result<Vec<(String, Value)>> = match keys.take("depends_on") {
        Some(Value::Array(names)) => names
            .iter()
            .map(|it| Ok((scalar(it)?, Value::Null)))
            .collect(),
        Some(Value::Object(fields)) => Ok(fields.into_iter().collect()),
        None => Ok(Vec::new()),
        Some(_) => bail!("{at}: a list or a mapping is expected"),
    };
    let mut after = Vec::new();
    for (name, value) in names? {
        let mut entry = Keys::new(format!("{at}.{name}"), value, keys.notes)?;
        let condition = match entry.text("condition")?.as_deref() {
            None | Some("service_started") => Condition::Started,
            Some("service_healthy") => Condition::Healthy,
            Some("service_completed_successfully") => Condition::Completed,
            Some(other) => bail!("{at}.{name}: {other:?} is no condition"),
        };
        entry.skip(&["required", "restart"]);
        entry.finish();
        after.push((name, condition));
    }
    Ok(after)
}

fn restart(keys: &mut Keys<'_>, deploy: &mut Keys<'_>, is_awaited: bool) -> Result<Restart> {
    let plain = keys.text("restart")?;
    let mut policy = deploy.within("restart_policy")?;
    let condition = policy.text("condition")?;
    let attempts = policy.number("max_attempts")?;
    policy.skip(&["delay", "window"]);
    policy.finish();
    let wanted = condition.or(plain);
    let (wanted, count) = match wanted.as_deref().and_then(|it| it.split_once(':')) {
        Some((wanted, count)) => (Some(wanted.to_owned()), count.parse().ok()),
        None => (wanted, attempts),
    };
    Ok(match wanted.as_deref() {
        Some("no" | "none" | "false") => Restart::Never,
        Some("on-failure") => Restart::OnFailure(count),
        None if is_awaited => Restart::Never,
        None | Some("always" | "unless-stopped" | "any") => Restart::Always,
        Some(other) => bail!("{}: {other:?} is no way to restart", keys.path("restart")),
    })
}

/// The Deployment's strategy: Compose stops what is old before it starts what is new.
fn update(deploy: &mut Keys<'_>, keeps_data: bool) -> Result<Option<Value>> {
    let is_told = deploy.has("update_config");
    let mut config = deploy.within("update_config")?;
    let at_once = config.number("parallelism")?.unwrap_or(1);
    let order = config.text("order")?;
    let wait = config
        .text("monitor")?
        .map(|text| seconds(&text))
        .transpose()?;
    config.finish();
    let rolling = |surge: i64, missing: i64| {
        json!({"minReadySeconds": wait.unwrap_or(0), "strategy": {
            "type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": missing}}})
    };
    Ok(match order.as_deref() {
        _ if keeps_data => Some(json!({"strategy": {"type": "Recreate"}})),
        Some("start-first") => Some(rolling(at_once.max(1), 0)),
        _ if is_told => Some(rolling(0, at_once.max(1))),
        _ => None,
    })
}

/// `node.hostname == x` and `node.labels.y != z` as node affinity.
fn placement(deploy: &mut Keys<'_>) -> Result<Option<Value>> {
    let mut placement = deploy.within("placement")?;
    let mut terms = Vec::new();
    for constraint in placement.texts("constraints")? {
        let (parts, operator) = match constraint.split_once("!=") {
            Some(parts) => (Some(parts), "NotIn"),
            None => (constraint.split_once("=="), "In"),
        };
        let parts = parts.map(|(key, value)| (key.trim(), value.trim()));
        let key = match parts {
            Some(("node.hostname", _)) => Some("kubernetes.io/hostname"),
            Some((key, _)) => key.strip_prefix("node.labels."),
            None => None,
        };
        match (key, parts) {
            (Some(key), Some((_, value))) => {
                terms.push(json!({"key": key, "operator": operator, "values": [value]}));
            }
            _ => placement.notes.say(format!(
                "{}: {constraint} is ignored",
                placement.path("constraints")
            )),
        }
    }
    placement.finish();
    Ok((!terms.is_empty()).then(|| {
        json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
            "nodeSelectorTerms": [{"matchExpressions": terms}]}}})
    }))
}

fn workload(
    mode: Option<&str>,
    restart: Restart,
    replicas: Option<i64>,
    update: Option<Value>,
    labels: &Value,
    mut template: Value,
) -> Value {
    let selector = json!({"matchLabels": labels});
    let is_job = matches!(mode, Some("replicated-job" | "global-job"));
    if restart == Restart::Always && !is_job {
        if mode == Some("global") {
            let spec = json!({"selector": selector, "template": template});
            return json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "spec": spec});
        }
        let mut spec =
            json!({"replicas": replicas.unwrap_or(1), "selector": selector, "template": template});
        for (field, value) in update.iter().filter_map(Value::as_object).flatten() {
            spec[field] = value.clone();
        }
        return json!({"apiVersion": "apps/v1", "kind": "Deployment", "spec": spec});
    }
    let (policy, retries) = match restart {
        Restart::Never => ("Never", Some(0)),
        Restart::OnFailure(count) => ("OnFailure", count),
        Restart::Always => ("OnFailure", None),
    };
    template["spec"]["restartPolicy"] = policy.into();
    let count = replicas.unwrap_or(1);
    let mut spec = json!({"completions": count, "parallelism": count, "template": template});
    if let Some(retries) = retries {
        spec["backoffLimit"] = retries.into();
    }
    json!({"apiVersion": "batch/v1", "kind": "Job", "spec": spec})
}

fn services(labels: &Value, ports: &[Port]) -> Vec<Value> {
    let service = |spec: Value| json!({"apiVersion": "v1", "kind": "Service", "spec": spec});
    let mut services = vec![service(json!({"clusterIP": "None", "selector": labels}))];
    let published: Vec<Value> = ports.iter().filter_map(Port::served).collect();
    if !published.is_empty() {
        let spec = json!({"type": "LoadBalancer", "selector": labels, "ports": published});
        services.push(service(spec));
    }
    services
}
