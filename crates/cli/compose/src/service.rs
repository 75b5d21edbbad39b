//! Translates a service into a workload, and into the Services by which other containers and the host reach it.
//!
//! As in Compose, other services can connect to its name on any port; a headless Service provides that. Published ports are in
//! a second Service, of type LoadBalancer.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use serde_json::{Map, Value, json};

use super::build::{self, Build};
use super::container::{self, set};
use super::mapping::{Mapping, scalar};
use super::mounts;
use super::names::{MANAGED_BY, MANAGER, PART_OF, ProjectContext, name};
use super::ports::{self, Port};
use super::units::seconds;

/// A condition of `depends_on`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    Started,
    Healthy,
    Completed,
}

/// A converted service.
#[derive(Debug)]
pub struct Service {
    /// Its name in the file.
    pub name: String,
    /// The services that must reach a condition before this one starts.
    pub after: Vec<(String, Condition)>,
    pub build: Option<Build>,
    /// The workload and its Services.
    pub objects: Vec<Value>,
}

/// The restart policy, which decides between a Job and a long-running workload.
#[derive(Clone, Copy, PartialEq)]
enum Restart {
    Always,
    OnFailure(Option<i64>),
    Never,
}

/// Converts a service. `is_awaited` means that another service waits for it to complete.
pub fn convert(
    service_name: &str,
    mut keys: Mapping<'_>,
    names: &ProjectContext,
    variables: &BTreeMap<String, String>,
    is_awaited: bool,
) -> Result<Service> {
    let object_name = name(service_name);
    if object_name != service_name {
        let path_in_file = &keys.path_in_file;
        keys.warnings.push(format!(
            "{path_in_file} is renamed to {object_name}: names may only contain lower-case letters, digits and dashes"
        ));
    }
    let labels = json!({"app.kubernetes.io/name": object_name, PART_OF: names.project});
    let mut deploy = keys.nested("deploy")?;
    let ports = ports::take(&mut keys)?;
    let mounted = mounts::take(&mut keys, names)?;
    let is_persistent = mounted.is_persistent;
    let image = image(&mut keys, names, service_name)?;
    let mut pod = container::take(&mut keys, &mut deploy, names, variables)?;
    pod.container
        .insert("name".into(), object_name.clone().into());
    pod.container.insert("image".into(), image.clone().into());
    let ports_declared: Vec<Value> = ports.iter().map(Port::to_container_port).collect();
    set(&mut pod.container, "ports", ports_declared);
    set(&mut pod.container, "volumeMounts", mounted.mounts);
    set(&mut pod.fields, "volumes", mounted.volumes);
    set(&mut pod.fields, "affinity", placement(&mut deploy)?);
    let build = build::take(&mut keys, names, &image)?;
    let template = json!({"metadata": metadata(&mut keys, &labels)?, "spec": pod.into_spec()});

    let after = dependencies(&mut keys)?;
    let restart = restart(&mut keys, &mut deploy, is_awaited)?;
    let replicas = deploy.number("replicas")?.or(keys.number("scale")?);
    let update = update(&mut deploy, is_persistent)?;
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
        object["metadata"] = json!({"name": format!("{object_name}{suffix}"), "labels": labels});
        object["metadata"]["labels"][MANAGED_BY] = MANAGER.into();
    }
    Ok(Service {
        name: service_name.to_owned(),
        after,
        build,
        objects,
    })
}

/// The pod metadata. Compose labels become annotations, because Kubernetes restricts the values of labels.
fn metadata(keys: &mut Mapping<'_>, labels: &Value) -> Result<Value> {
    let annotations: Map<_, _> = [keys.pairs("labels")?, keys.pairs("annotations")?]
        .concat()
        .into_iter()
        .map(|(name, value)| (name, Value::from(value.unwrap_or_default())))
        .collect();
    let mut metadata = Map::new();
    metadata.insert("labels".into(), labels.clone());
    set(&mut metadata, "annotations", annotations);
    Ok(metadata.into())
}

fn image(keys: &mut Mapping<'_>, names: &ProjectContext, service: &str) -> Result<String> {
    match keys.text("image")? {
        Some(image) => Ok(image),
        None if keys.has("build") => Ok(format!("{}-{service}", names.project)),
        None => bail!("{}: either image or build is required", keys.path_in_file),
    }
}

/// Consumes `depends_on`.
pub fn dependencies(keys: &mut Mapping<'_>) -> Result<Vec<(String, Condition)>> {
    let path_in_file = keys.path("depends_on");
    let names: Result<Vec<(String, Value)>> = match keys.take("depends_on") {
        Some(Value::Array(names)) => names
            .iter()
            .map(|it| Ok((scalar(it)?, Value::Null)))
            .collect(),
        Some(Value::Object(fields)) => Ok(fields.into_iter().collect()),
        None => Ok(Vec::new()),
        Some(_) => bail!("{path_in_file}: expected a list or a mapping"),
    };
    let mut after = Vec::new();
    for (name, value) in names? {
        let mut entry = Mapping::new(format!("{path_in_file}.{name}"), value, keys.warnings)?;
        let condition = match entry.text("condition")?.as_deref() {
            None | Some("service_started") => Condition::Started,
            Some("service_healthy") => Condition::Healthy,
            Some("service_completed_successfully") => Condition::Completed,
            Some(other) => bail!(
                "{path_in_file}.{name}: invalid condition {other:?}: expected service_started, service_healthy or service_completed_successfully"
            ),
        };
        entry.skip(&["required", "restart"]);
        entry.finish();
        after.push((name, condition));
    }
    Ok(after)
}

fn restart(keys: &mut Mapping<'_>, deploy: &mut Mapping<'_>, is_awaited: bool) -> Result<Restart> {
    let plain = keys.text("restart")?;
    let mut policy = deploy.nested("restart_policy")?;
    let condition = policy.text("condition")?;
    let attempts = policy.number("max_attempts")?;
    policy.skip(&["delay", "window"]);
    policy.finish();
    let restart_policy = condition.or(plain);
    let (restart_policy, count) = match restart_policy.as_deref().and_then(|it| it.split_once(':'))
    {
        Some((restart_policy, count)) => (Some(restart_policy.to_owned()), count.parse().ok()),
        None => (restart_policy, attempts),
    };
    Ok(match restart_policy.as_deref() {
        Some("no" | "none" | "false") => Restart::Never,
        Some("on-failure") => Restart::OnFailure(count),
        None if is_awaited => Restart::Never,
        None | Some("always" | "unless-stopped" | "any") => Restart::Always,
        Some(other) => bail!(
            "{}: invalid restart policy {other:?}: expected no, always, on-failure or unless-stopped",
            keys.path("restart")
        ),
    })
}

/// The Deployment's strategy. By default, Compose stops an old container before it starts the new one.
fn update(deploy: &mut Mapping<'_>, is_persistent: bool) -> Result<Option<Value>> {
    let is_configured = deploy.has("update_config");
    let mut config = deploy.nested("update_config")?;
    let parallelism = config.number("parallelism")?.unwrap_or(1);
    let order = config.text("order")?;
    let wait = config.text("monitor")?;
    let wait = wait.map(|text| seconds(&text)).transpose()?;
    config.finish();
    let rolling = |surge: i64, missing: i64| {
        json!({"minReadySeconds": wait.unwrap_or(0), "strategy": {
            "type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": missing}}})
    };
    Ok(match order.as_deref() {
        _ if is_persistent => Some(json!({"strategy": {"type": "Recreate"}})),
        Some("start-first") => Some(rolling(parallelism.max(1), 0)),
        _ if is_configured => Some(rolling(0, parallelism.max(1))),
        _ => None,
    })
}

/// `node.hostname == x` and `node.labels.y != z` as node affinity.
fn placement(deploy: &mut Mapping<'_>) -> Result<Option<Value>> {
    let mut placement = deploy.nested("placement")?;
    let mut terms = Vec::new();
    for constraint in placement.strings("constraints")? {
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
            _ => placement.warn_ignored("constraints", &constraint),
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
    let published: Vec<Value> = ports.iter().filter_map(Port::to_service_port).collect();
    if !published.is_empty() {
        let spec = json!({"type": "LoadBalancer", "selector": labels, "ports": published});
        services.push(service(spec));
    }
    services
}
