//! Translates a service into a container and the settings of its pod.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value, json};

use super::mapping::{Mapping, scalar};
use super::names::ProjectContext;
use super::units::{bytes, literal, seconds};

/// Keys that have no effect on a cluster, or ask for what it does anyway.
const NO_OP_KEYS: [&str; 5] = ["networks", "links", "attach", "init", "platform"];

/// A container, and the settings of the pod around it.
pub struct PodFields {
    pub container: Map<String, Value>,
    /// The remaining fields of the pod spec.
    pub fields: Map<String, Value>,
}

impl PodFields {
    pub fn into_spec(mut self) -> Value {
        let containers = json!([self.container]);
        self.fields.insert("containers".into(), containers);
        self.fields.into()
    }
}

/// Sets a field, unless the value is null, an empty list or an empty mapping.
pub fn set(fields: &mut Map<String, Value>, name: &str, value: impl Into<Value>) {
    let value = value.into();
    let is_empty = match &value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        _ => false,
    };
    if !is_empty {
        fields.insert(name.to_owned(), value);
    }
}

/// Consumes the keys that describe the container and its pod, except for name, image, ports and volumes.
pub fn take(
    service: &mut Mapping<'_>,
    deploy: &mut Mapping<'_>,
    _names: &ProjectContext,
    variables: &BTreeMap<String, String>,
) -> Result<PodFields> {
    let (mut container, mut pod) = (Map::new(), Map::new());
    let entrypoint = command_line(service, "entrypoint")?;
    set(&mut container, "command", entrypoint);
    set(&mut container, "args", command_line(service, "command")?);
    let env = environment(service, variables)?;
    set(&mut container, "env", env);
    set(&mut container, "workingDir", service.text("working_dir")?);
    let flags = [("stdin_open", "stdin"), ("tty", "tty")];
    set_flags(service, &flags, &mut container)?;
    set(&mut container, "readinessProbe", readiness_probe(service)?);
    let security = container_security(service)?;
    set(&mut container, "securityContext", security);
    set(&mut pod, "securityContext", pod_security(service)?);
    set_pod_fields(service, &mut pod)?;
    if service.has("networks") {
        let path = service.path("networks");
        let note = format!("{path} is ignored: all services of a project can reach each other");
        service.warnings.push(note);
    }
    service.skip(&NO_OP_KEYS);
    set(&mut container, "resources", resources(service, deploy)?);
    let pull_policy = pull_policy(service)?;
    container.insert("imagePullPolicy".into(), pull_policy.into());
    Ok(PodFields {
        container,
        fields: pod,
    })
}

fn pull_policy(keys: &mut Mapping<'_>) -> Result<&'static str> {
    Ok(match keys.text("pull_policy")?.as_deref() {
        Some("always") => "Always",
        Some("never") => "Never",
        _ => "IfNotPresent",
    })
}

/// For each pair of key and field, sets the field to true if the key is true.
fn set_flags(
    service: &mut Mapping<'_>,
    keys: &[(&str, &str)],
    fields: &mut Map<String, Value>,
) -> Result<()> {
    for (key, field) in keys {
        if service.flag(key)? == Some(true) {
            fields.insert((*field).into(), true.into());
        }
    }
    Ok(())
}

/// A command, given as a list or as a shell command line.
fn command_line(service: &mut Mapping<'_>, key: &str) -> Result<Option<Value>> {
    let command_line = match service.take(key) {
        None => return Ok(None),
        Some(Value::String(line)) => {
            let command_line = shlex::split(&line);
            command_line.with_context(|| format!("{}: unterminated quote", service.path(key)))?
        }
        Some(Value::Array(items)) => items.iter().map(scalar).collect::<Result<_>>()?,
        Some(_) => bail!("{}: expected a string or a list", service.path(key)),
    };
    let command_line: Vec<String> = command_line.iter().map(|word| literal(word)).collect();
    Ok(Some(json!(command_line)))
}

/// The variables of a container. A name without a value inherits the shell's.
fn environment(
    service: &mut Mapping<'_>,
    variables: &BTreeMap<String, String>,
) -> Result<Vec<Value>> {
    let mut env = BTreeMap::new();
    for (name, value) in service.pairs("environment")? {
        if let Some(value) = value.or_else(|| variables.get(&name).cloned()) {
            env.insert(name, value);
        }
    }
    Ok(env
        .into_iter()
        .map(|(name, value)| json!({"name": name, "value": literal(&value)}))
        .collect())
}

/// A health check becomes a readiness probe, not a liveness probe, because Compose never restarts an unhealthy container.
fn readiness_probe(service: &mut Mapping<'_>) -> Result<Option<Value>> {
    let mut check = service.nested("healthcheck")?;
    let test = check.take("test");
    let shell = |line: &str| json!(["/bin/sh", "-c", literal(line)]);
    let command = match &test {
        None => None,
        Some(Value::String(line)) => Some(shell(line)),
        Some(Value::Array(items)) => match items.split_first() {
            Some((kind, rest)) if kind == "CMD" => {
                let words = rest.iter().map(|word| Ok(literal(&scalar(word)?)));
                Some(json!(words.collect::<Result<Vec<_>>>()?))
            }
            Some((kind, rest)) if kind == "CMD-SHELL" => {
                let line = rest.first().map(scalar).transpose()?;
                Some(shell(&line.unwrap_or_default()))
            }
            _ => None,
        },
        Some(_) => bail!("{}: expected a string or a list", check.path("test")),
    };
    let mut time = |key: &str, default: i64| -> Result<i64> {
        let time = check.text(key)?.map(|text| seconds(&text)).transpose()?;
        Ok(time.unwrap_or(default).max(1))
    };
    let (interval, timeout) = (time("interval", 30)?, time("timeout", 30)?);
    let retries = check.number("retries")?.unwrap_or(3);
    let is_disabled = check.flag("disable")? == Some(true);
    // No grace period is needed: a pod is not ready until its probe first succeeds.
    check.skip(&["start_period", "start_interval"]);
    check.finish();
    Ok(command.filter(|_| !is_disabled).map(|command| {
        json!({
            "exec": {"command": command},
            "failureThreshold": retries,
            "periodSeconds": interval,
            "timeoutSeconds": timeout,
        })
    }))
}

fn container_security(service: &mut Mapping<'_>) -> Result<Map<String, Value>> {
    const FLAGS: [(&str, &str); 2] = [
        ("privileged", "privileged"),
        ("read_only", "readOnlyRootFilesystem"),
    ];
    let mut fields = Map::new();
    if let Some(user) = service.text("user")? {
        let (user, group) = user
            .split_once(':')
            .map_or((&*user, None), |(user, group)| (user, Some(group)));
        for (field, id) in [("runAsUser", Some(user)), ("runAsGroup", group)] {
            match id.map(str::parse::<i64>) {
                Some(Ok(id)) => drop(fields.insert(field.into(), id.into())),
                Some(Err(_)) => service.warnings.push(format!(
                    "{} is ignored: Kubernetes only supports numeric user and group ids",
                    service.path("user")
                )),
                None => {}
            }
        }
    }
    set_flags(service, &FLAGS, &mut fields)?;
    set(&mut fields, "capabilities", capabilities(service)?);
    for option in service.strings("security_opt")? {
        match option.replace('=', ":").as_str() {
            "no-new-privileges:true" | "no-new-privileges" => {
                fields.insert("allowPrivilegeEscalation".into(), false.into());
            }
            "seccomp:unconfined" => {
                fields.insert("seccompProfile".into(), json!({"type": "Unconfined"}));
            }
            other => service.warn_ignored("security_opt", other),
        }
    }
    Ok(fields)
}

fn capabilities(service: &mut Mapping<'_>) -> Result<Map<String, Value>> {
    let mut capabilities = Map::new();
    for (key, field) in [("cap_add", "add"), ("cap_drop", "drop")] {
        let names = service.strings(key)?;
        let names = names
            .iter()
            .map(|name| name.trim_start_matches("CAP_").to_ascii_uppercase());
        set(&mut capabilities, field, names.collect::<Vec<_>>());
    }
    Ok(capabilities)
}

fn pod_security(service: &mut Mapping<'_>) -> Result<Map<String, Value>> {
    let mut fields = Map::new();
    let sysctls = service.pairs("sysctls")?.into_iter();
    let sysctls = sysctls.map(|(name, value)| json!({"name": name, "value": value}));
    set(&mut fields, "sysctls", sysctls.collect::<Vec<_>>());
    let mut groups = Vec::new();
    for group in service.strings("group_add")? {
        match group.parse::<i64>() {
            Ok(id) => groups.push(id),
            Err(_) => service.warnings.push(format!(
                "{}: {group} is ignored: Kubernetes only supports numeric group ids",
                service.path("group_add")
            )),
        }
    }
    set(&mut fields, "supplementalGroups", groups);
    Ok(fields)
}

/// Sets the pod's host name, grace period, host namespaces and DNS settings.
fn set_pod_fields(service: &mut Mapping<'_>, pod: &mut Map<String, Value>) -> Result<()> {
    set(pod, "hostname", service.text("hostname")?);
    let grace = service.text("stop_grace_period")?;
    let grace = grace.map(|grace| seconds(&grace)).transpose()?;
    set(pod, "terminationGracePeriodSeconds", grace);
    for (key, field) in [
        ("pid", "hostPID"),
        ("ipc", "hostIPC"),
        ("network_mode", "hostNetwork"),
    ] {
        match service.text(key)?.as_deref() {
            Some("host") => drop(pod.insert(field.into(), true.into())),
            None | Some("bridge" | "default" | "private") => {}
            Some(other) => service.warn_ignored(key, other),
        }
    }
    set(pod, "hostAliases", host_aliases(service));
    let mut dns = Map::new();
    set(&mut dns, "nameservers", service.strings("dns")?);
    set(&mut dns, "searches", service.strings("dns_search")?);
    set(pod, "dnsConfig", dns);
    Ok(())
}

/// `extra_hosts`, as a mapping or as a list of `NAME=IP` or `NAME:IP`.
fn host_aliases(service: &mut Mapping<'_>) -> Vec<Value> {
    let hosts: Vec<(String, Value)> = match service.take("extra_hosts") {
        Some(Value::Object(fields)) => fields.into_iter().collect(),
        Some(Value::Array(items)) => {
            let pairs = items.iter().filter_map(Value::as_str);
            let pairs = pairs.filter_map(|it| it.split_once(['=', ':']));
            pairs
                .map(|(name, ip)| (name.to_owned(), ip.into()))
                .collect()
        }
        _ => Vec::new(),
    };
    hosts
        .into_iter()
        .map(|(name, ip)| json!({"hostnames": [name], "ip": ip}))
        .collect()
}

/// Limits and requests, from `deploy.resources` or the legacy keys.
fn resources(service: &mut Mapping<'_>, deploy: &mut Mapping<'_>) -> Result<Map<String, Value>> {
    let mut resources = deploy.nested("resources")?;
    let mut fields = Map::new();
    let old = [
        ("limits", "limits", "cpus", "mem_limit"),
        ("reservations", "requests", "", "mem_reservation"),
    ];
    for (key, field, old_cpu, old_memory) in old {
        let mut part = resources.nested(key)?;
        let cpu = part.text("cpus")?.or(service.text(old_cpu)?);
        let memory = part.text("memory")?.or(service.text(old_memory)?);
        part.finish();
        let mut amounts = Map::new();
        set(&mut amounts, "cpu", cpu);
        let memory = memory.map(|memory| bytes(&memory)).transpose()?;
        set(&mut amounts, "memory", memory.map(|it| it.to_string()));
        set(&mut fields, field, amounts);
    }
    resources.finish();
    Ok(fields)
}
