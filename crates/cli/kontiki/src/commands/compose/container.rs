//! Translates a service into a container and the settings of its pod.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value, json};

use super::keys::{Keys, scalar};
use super::load::env_file;
use super::names::Names;
use super::units::{bytes, literal, seconds};
use crate::files;

/// Keys that mean nothing here, or what a cluster does anyway.
const MEANINGLESS: [&str; 5] = ["networks", "links", "attach", "init", "platform"];

/// A container, and the settings of the pod around it.
pub struct PodFields {
    /// The fields of the container.
    pub container: Map<String, Value>,
    /// The other fields of the pod's spec.
    pub fields: Map<String, Value>,
}

impl PodFields {
    /// The pod's spec.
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

/// Takes what describes the container and its pod, except for its name, image, ports and volumes.
pub fn take(
    service: &mut Keys<'_>,
    deploy: &mut Keys<'_>,
    names: &Names,
    variables: &BTreeMap<String, String>,
) -> Result<PodFields> {
    let (mut container, mut pod) = (Map::new(), Map::new());
    set(&mut container, "command", words(service, "entrypoint")?);
    set(&mut container, "args", words(service, "command")?);
    let env = environment(service, names, variables)?;
    set(&mut container, "env", env);
    set(&mut container, "workingDir", service.text("working_dir")?);
    set_flags(
        service,
        &[("stdin_open", "stdin"), ("tty", "tty")],
        &mut container,
    )?;
    set(&mut container, "readinessProbe", health(service)?);
    set(&mut container, "securityContext", security(service)?);
    set(&mut pod, "securityContext", pod_security(service)?);
    of_pod(service, &mut pod)?;
    if service.has("networks") {
        let note = format!(
            "{} is ignored: all services of a project reach one another",
            service.path("networks")
        );
        service.notes.say(note);
    }
    service.skip(&MEANINGLESS);
    set(&mut container, "resources", resources(service, deploy)?);
    let pull_policy = pull_policy(service)?;
    container.insert("imagePullPolicy".into(), pull_policy.into());
    Ok(PodFields {
        container,
        fields: pod,
    })
}

fn pull_policy(keys: &mut Keys<'_>) -> Result<&'static str> {
    Ok(match keys.text("pull_policy")?.as_deref() {
        Some("always") => "Always",
        Some("never") => "Never",
        _ => "IfNotPresent",
    })
}

/// Sets a field to true for each key that is.
fn set_flags(
    service: &mut Keys<'_>,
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

/// A command as a list or as a line of a shell.
fn words(service: &mut Keys<'_>, key: &str) -> Result<Option<Value>> {
    let words = match service.take(key) {
        None => return Ok(None),
        Some(Value::String(line)) => {
            let words = shlex::split(&line);
            words.with_context(|| format!("{}: a quote is not closed", service.path(key)))?
        }
        Some(Value::Array(items)) => items.iter().map(scalar).collect::<Result<_>>()?,
        Some(_) => bail!("{}: text or a list is expected", service.path(key)),
    };
    let words: Vec<String> = words.iter().map(|word| literal(word)).collect();
    Ok(Some(json!(words)))
}

/// `env_file` below `environment`; a name without a value takes that of the shell.
fn environment(
    service: &mut Keys<'_>,
    names: &Names,
    variables: &BTreeMap<String, String>,
) -> Result<Vec<Value>> {
    let mut env = BTreeMap::new();
    for item in service.list("env_file") {
        let (path, is_needed) = match &item {
            Value::Object(fields) => (
                scalar(fields.get("path").unwrap_or(&Value::Null))?,
                fields.get("required") != Some(&false.into()),
            ),
            path => (scalar(path)?, true),
        };
        let path = names.folder.join(path);
        if is_needed || path.exists() {
            env.extend(env_file(&files::read(&path)?));
        }
    }
    for (name, value) in service.pairs("environment")? {
        if let Some(value) = value.or_else(|| variables.get(&name).cloned()) {
            env.insert(name, value);
        }
    }
    let env = env.into_iter();
    Ok(env
        .map(|(name, value)| json!({"name": name, "value": literal(&value)}))
        .collect())
}

/// A health check says when traffic may come; unlike a liveness probe it never restarts, as in Compose.
fn health(service: &mut Keys<'_>) -> Result<Option<Value>> {
    let mut check = service.within("healthcheck")?;
    let test = check.take("test");
    let command = match &test {
        None => None,
        Some(Value::String(line)) => Some(json!(["/bin/sh", "-c", line])),
        Some(Value::Array(items)) => match items.split_first() {
            Some((kind, rest)) if kind == "CMD" => Some(json!(rest)),
            Some((kind, rest)) if kind == "CMD-SHELL" => Some(json!([
                "/bin/sh",
                "-c",
                rest.first().map(scalar).transpose()?.unwrap_or_default()
            ])),
            _ => None,
        },
        Some(_) => bail!("{}: text or a list is expected", check.path("test")),
    };
    let mut time = |key: &str, default: i64| -> Result<i64> {
        let time = check.text(key)?.map(|text| seconds(&text)).transpose()?;
        Ok(time.unwrap_or(default).max(1))
    };
    let (interval, timeout) = (time("interval", 30)?, time("timeout", 30)?);
    let retries = check.number("retries")?.unwrap_or(3);
    let is_off = check.flag("disable")? == Some(true);
    // Until it succeeds for the first time, a pod is not ready anyway.
    check.skip(&["start_period", "start_interval"]);
    check.finish();
    Ok(command.filter(|_| !is_off).map(|command| {
        json!({
            "exec": {"command": command},
            "failureThreshold": retries,
            "periodSeconds": interval,
            "timeoutSeconds": timeout,
        })
    }))
}

/// The security context of the container.
fn security(service: &mut Keys<'_>) -> Result<Map<String, Value>> {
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
                Some(Err(_)) => service.notes.say(format!(
                    "{} is ignored as it is a name: a cluster knows numbers only",
                    service.path("user")
                )),
                None => {}
            }
        }
    }
    set_flags(service, &FLAGS, &mut fields)?;
    set(&mut fields, "capabilities", capabilities(service)?);
    for option in service.texts("security_opt")? {
        match option.replace('=', ":").as_str() {
            "no-new-privileges:true" | "no-new-privileges" => {
                fields.insert("allowPrivilegeEscalation".into(), false.into());
            }
            "seccomp:unconfined" => {
                fields.insert("seccompProfile".into(), json!({"type": "Unconfined"}));
            }
            other => service.notes.say(format!(
                "{}: {other} is ignored",
                service.path("security_opt")
            )),
        }
    }
    Ok(fields)
}

fn capabilities(service: &mut Keys<'_>) -> Result<Map<String, Value>> {
    let mut capabilities = Map::new();
    for (key, field) in [("cap_add", "add"), ("cap_drop", "drop")] {
        let names = service.texts(key)?;
        let names = names
            .iter()
            .map(|name| name.trim_start_matches("CAP_").to_ascii_uppercase());
        set(&mut capabilities, field, names.collect::<Vec<_>>());
    }
    Ok(capabilities)
}

/// The security context of the pod.
fn pod_security(service: &mut Keys<'_>) -> Result<Map<String, Value>> {
    let mut fields = Map::new();
    let sysctls = service.pairs("sysctls")?.into_iter();
    let sysctls = sysctls.map(|(name, value)| json!({"name": name, "value": value}));
    set(&mut fields, "sysctls", sysctls.collect::<Vec<_>>());
    let mut groups = Vec::new();
    for group in service.texts("group_add")? {
        match group.parse::<i64>() {
            Ok(id) => groups.push(id),
            Err(_) => service.notes.say(format!(
                "{}: {group} is ignored as it is a name: a cluster knows numbers only",
                service.path("group_add")
            )),
        }
    }
    set(&mut fields, "supplementalGroups", groups);
    Ok(fields)
}

/// Sets the fields of the pod that are about its host and its network.
fn of_pod(service: &mut Keys<'_>, pod: &mut Map<String, Value>) -> Result<()> {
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
            Some(other) => service
                .notes
                .say(format!("{}: {other} is ignored", service.path(key))),
        }
    }
    set(pod, "hostAliases", host_aliases(service));
    let mut dns = Map::new();
    set(&mut dns, "nameservers", service.texts("dns")?);
    set(&mut dns, "searches", service.texts("dns_search")?);
    set(pod, "dnsConfig", dns);
    Ok(())
}

/// `extra_hosts`, as a mapping or as a list of `NAME=IP` or `NAME:IP`.
fn host_aliases(service: &mut Keys<'_>) -> Vec<Value> {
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
    let hosts = hosts.into_iter();
    hosts
        .map(|(name, ip)| json!({"hostnames": [name], "ip": ip}))
        .collect()
}

/// What a service may use and what it is promised, from `deploy.resources` and the older keys.
fn resources(service: &mut Keys<'_>, deploy: &mut Keys<'_>) -> Result<Map<String, Value>> {
    let mut resources = deploy.within("resources")?;
    let mut fields = Map::new();
    let old = [
        ("limits", "limits", "cpus", "mem_limit"),
        ("reservations", "requests", "", "mem_reservation"),
    ];
    for (key, field, old_cpu, old_memory) in old {
        let mut part = resources.within(key)?;
        let cpu = part.text("cpus")?.or(service.text(old_cpu)?);
        let memory = part.text("memory")?.or(service.text(old_memory)?);
        part.finish();
        let mut amounts = Map::new();
        set(&mut amounts, "cpu", cpu);
        let memory = memory.map(|memory| bytes(&memory)).transpose()?;
        set(
            &mut amounts,
            "memory",
            memory.map(|memory| memory.to_string()),
        );
        set(&mut fields, field, amounts);
    }
    resources.finish();
    Ok(fields)
}
