//! Converts the keys that describe the process of a service: its command, environment, health
//! check, hooks and resources.

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{
    ContainerPort, EnvVar, ExecAction, Lifecycle, LifecycleHandler, ResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::names::env_var;
use kontiki_base::json::from_value;
use kontiki_pod_options::HealthCheck;

use crate::fields::{non_default, non_empty, push_unique};
use crate::mapping::Mapping;
use crate::pod::{Container, Pod};
use crate::units::literal;

/// Docker's default for `stop_grace_period`.
const GRACE_SECONDS: i64 = 10;
/// With a grace period of 0, a pod would be deleted before its containers have ended. The next pod
/// would then find the ports and volumes in use.
const MIN_GRACE_SECONDS: i64 = 1;

pub fn take(
    service: &mut Mapping<'_>,
    deploy: &mut Mapping<'_>,
    container: &mut Container,
    pod: &mut Pod,
) -> Result<()> {
    command(service, container)?;
    let spec = &mut container.spec;
    spec.env = non_empty(environment(service)?);
    spec.working_dir = service.text("working_dir")?;
    spec.stdin = service.flag("stdin_open")?.then_some(true);
    spec.tty = service.flag("tty")?.then_some(true);
    spec.resources = non_default(resources(service, deploy)?);
    let handler = |command| LifecycleHandler {
        exec: Some(ExecAction { command: Some(command) }),
        ..Default::default()
    };
    spec.lifecycle = non_default(Lifecycle {
        post_start: hook(service, "post_start")?.map(handler),
        pre_stop: hook(service, "pre_stop")?.map(handler),
        ..Default::default()
    });
    health_check(service, container)?;
    container.options.init = service.flag("init")?;
    container.options.stop_signal = service.text("stop_signal")?;
    let grace = service.seconds("stop_grace_period")?.unwrap_or(GRACE_SECONDS);
    let of_pod = &mut pod.spec.termination_grace_period_seconds;
    *of_pod = Some(grace.max(of_pod.unwrap_or(MIN_GRACE_SECONDS)));
    Ok(())
}

fn literals(words: &[String]) -> Vec<String> {
    words.iter().map(|word| literal(word)).collect()
}

fn command(service: &mut Mapping<'_>, container: &mut Container) -> Result<()> {
    let is_replaced = service.has("entrypoint");
    let entrypoint = literals(&service.strings("entrypoint")?);
    let command = literals(&service.strings("command")?);
    // To Kubernetes, an empty entry point means the image's.
    if is_replaced && (entrypoint.is_empty() || entrypoint == [""]) {
        container.options.no_entrypoint = command.is_empty();
        container.spec.command = non_empty(command);
    } else {
        container.spec.command = non_empty(entrypoint);
        container.spec.args = non_empty(command);
    }
    Ok(())
}

fn environment(service: &mut Mapping<'_>) -> Result<Vec<EnvVar>> {
    let mut env = Vec::new();
    for (name, value) in service.pairs("environment")? {
        if env_var(&name).is_empty() {
            env.push(EnvVar { name, value: Some(literal(&value)), value_from: None });
        } else {
            let text = format!("{name:?} is not set, because names must be printable ASCII");
            service.note("environment", text);
        }
    }
    Ok(env)
}

/// A health check becomes a readiness probe, not a liveness probe, because Compose never restarts
/// an unhealthy container. Without a `test`, the node makes the probe from the image's
/// `HEALTHCHECK`.
fn health_check(service: &mut Mapping<'_>, container: &mut Container) -> Result<()> {
    let mut keys = service.nested("healthcheck")?;
    let count = |number: i64| (number > 0).then(|| i32::try_from(number).unwrap_or(i32::MAX));
    let mut check = HealthCheck {
        command: HealthCheck::command_of(&keys.strings("test")?, &[]),
        interval_seconds: keys.seconds("interval")?.and_then(count),
        timeout_seconds: keys.seconds("timeout")?.and_then(count),
        retries: keys.number("retries")?.and_then(count),
    };
    if keys.flag("disable")? {
        check.command = Some(Vec::new());
    }
    keys.skip(&["start_period", "start_interval"]);
    keys.finish();
    match check.probe(literal) {
        Some(probe) => container.spec.readiness_probe = Some(from_value(&probe)?),
        None => container.options.health_check = check,
    }
    Ok(())
}

/// The one command that runs all hooks under a key.
fn hook(service: &mut Mapping<'_>, key: &str) -> Result<Option<Vec<String>>> {
    let mut commands = Vec::new();
    for mut hook in service.mappings(key)? {
        if hook.take("user").is_some() | hook.flag("privileged")? {
            service.note(
                key,
                "hooks run with the user and the privileges of the container, so commands that \
                 need more privileges will fail",
            );
        }
        if let Some(folder) = hook.text("working_dir")? {
            commands.push((vec!["cd".to_owned(), folder], false));
        }
        let env = hook.pairs("environment")?;
        let mut words = Vec::from_iter((!env.is_empty()).then(|| "env".to_owned()));
        words.extend(env.iter().map(|(name, value)| format!("{name}={value}")));
        words.extend(hook.strings("command")?);
        commands.push((words, true));
        hook.finish();
    }
    if commands.len() <= 1 {
        return Ok(commands.pop().map(|(words, _)| words));
    }
    // Each hook has a subshell, so that its working directory does not affect the next.
    let mut script = "set -e; (".to_owned();
    for (words, ends_hook) in &commands {
        let line = shlex::try_join(words.iter().map(String::as_str));
        script += &line.with_context(|| service.path(key))?;
        script += if *ends_hook { "); (" } else { "; " };
    }
    let script = script.strip_suffix("; (").unwrap_or(&script);
    Ok(Some(["/bin/sh", "-c", script].map(String::from).into()))
}

/// Takes a number of CPUs, in thousandths.
fn millicores(keys: &mut Mapping<'_>) -> Result<Option<i64>> {
    let cpus = keys
        .text("cpus")?
        .map(|text| text.parse::<f64>())
        .transpose()
        .with_context(|| format!("{}: expected a number", keys.path("cpus")))?
        .filter(|cpus| *cpus > 0.0);
    Ok(cpus.map(|cpus| ((cpus * 1000.0).round() as i64).max(1)))
}

/// Limits and requests, from `deploy.resources` or the service's own keys.
fn resources(service: &mut Mapping<'_>, deploy: &mut Mapping<'_>) -> Result<ResourceRequirements> {
    let mut resources = deploy.nested("resources")?;
    let mut limits = resources.nested("limits")?;
    let mut reserved = resources.nested("reservations")?;
    let cpu = (millicores(&mut limits)?.or(millicores(service)?), millicores(&mut reserved)?);
    let memory = (
        limits.size("memory")?.or(service.size("mem_limit")?),
        reserved.size("memory")?.or(service.size("mem_reservation")?),
    );
    let mut fields = ResourceRequirements::default();
    for (name, unit, (limit, request)) in [("cpu", "m", cpu), ("memory", "", memory)] {
        let quantity = |amount: i64| Quantity(format!("{amount}{unit}"));
        if let Some(limit) = limit {
            fields.limits.get_or_insert_default().insert(name.to_owned(), quantity(limit));
        }
        if limit.is_some_and(|limit| request > Some(limit)) {
            resources.note(
                "reservations",
                format!(
                    "the reservation of {name} is higher than the limit, so only the limit is \
                     reserved"
                ),
            );
        }
        // Without a request, Kubernetes would reserve the whole limit, and projects would not fit
        // on a node that Docker runs them on.
        if let Some(request) = request.or(limit.map(|_| 0)) {
            let request = request.min(limit.unwrap_or(request));
            fields.requests.get_or_insert_default().insert(name.to_owned(), quantity(request));
        }
    }
    for keys in [limits, reserved, resources] {
        keys.finish();
    }
    Ok(fields)
}

/// Declares a port, unless it is declared already: server-side apply identifies ports by number and
/// protocol. Returns whether the container now has this entry.
pub fn declare_port(container: &mut Container, port: ContainerPort) -> bool {
    let is_same = |it: &&ContainerPort| {
        it.container_port == port.container_port && it.protocol == port.protocol
    };
    if let Some(found) = container.spec.ports.or_empty().iter().find(is_same) {
        return *found == port;
    }
    push_unique(&mut container.spec.ports, port);
    true
}
