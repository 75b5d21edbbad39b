//! A container's environment: sources, precedence and `$(VAR)` expansion as upstream has them.

pub(super) mod file;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ConfigMap, Container, EnvVarSource, Pod, Service};
use kontiki_base::resources;

use super::Error;
use super::downward_api::{PodAddresses, field, resource};
use crate::cache::{ObjectCache, parse};
use crate::node::NodeInfo;
use crate::pod::PodExt as _;

type Variables = BTreeMap<String, String>;

pub fn build(
    node: &NodeInfo,
    cache: &ObjectCache,
    pod: &Pod,
    container: &Container,
    addresses: &PodAddresses,
) -> Result<Variables, Error> {
    let services = service_variables(cache, pod);
    let mut result = BTreeMap::new();
    for source in container.env_from.iter().flatten() {
        let prefix = source.prefix.clone().unwrap_or_default();
        let mut imported = Variables::new();
        if let Some(reference) = &source.config_map_ref {
            let Some(data) = config_map(cache, pod, &reference.name, reference.optional)? else {
                continue;
            };
            imported = data;
        }
        if let Some(reference) = &source.secret_ref {
            imported.extend(
                secret(cache, pod, &reference.name, reference.optional)?.unwrap_or_default(),
            );
        }
        for (key, value) in imported {
            result.insert(format!("{prefix}{key}"), value);
        }
    }
    for variable in container.env.iter().flatten() {
        let value = match (&variable.value, &variable.value_from) {
            (_, Some(source)) => match from_source(node, cache, pod, container, addresses, source)?
            {
                Some(value) => value,
                None => continue,
            },
            (text, None) => {
                let lookup = |name: &str| result.get(name).or_else(|| services.get(name)).cloned();
                expand(text.as_deref().unwrap_or(""), lookup)
            }
        };
        result.insert(variable.name.clone(), value);
    }
    for (name, value) in services {
        result.entry(name).or_insert(value);
    }
    // The OCI runtime would refuse such a value too, with a message that may quote a secret.
    match result.iter().find(|(_, value)| value.contains('\0')) {
        Some((name, _)) => Err(Error::NulInVariable(name.clone())),
        None => Ok(result),
    }
}

fn from_source(
    node: &NodeInfo,
    cache: &ObjectCache,
    pod: &Pod,
    container: &Container,
    addresses: &PodAddresses,
    source: &EnvVarSource,
) -> Result<Option<String>, Error> {
    if let Some(reference) = &source.field_ref {
        return Ok(Some(field(pod, addresses, &reference.field_path)?));
    }
    if let Some(reference) = &source.resource_field_ref {
        let name = reference.container_name.as_deref();
        let named = name.and_then(|name| pod.container(name));
        return Ok(Some(resource(node, named.unwrap_or(container), reference)?));
    }
    if let Some(reference) = &source.config_map_key_ref {
        let data = config_map(cache, pod, &reference.name, reference.optional)?;
        let object = format!("ConfigMap {}/{}", pod.namespace(), reference.name);
        return select(data, reference.optional, &reference.key, object);
    }
    if let Some(reference) = &source.secret_key_ref {
        let data = secret(cache, pod, &reference.name, reference.optional)?;
        let object = format!("Secret {}/{}", pod.namespace(), reference.name);
        return select(data, reference.optional, &reference.key, object);
    }
    if let Some(reference) = source.file_key_ref.as_ref().filter(|_| node.writes_files) {
        return file::value(node, pod, reference);
    }
    Ok(None)
}

/// The data of a ConfigMap; `None` if it is optional and missing.
fn config_map(
    cache: &ObjectCache,
    pod: &Pod,
    name: &str,
    optional: Option<bool>,
) -> Result<Option<Variables>, Error> {
    let found: Option<ConfigMap> = cache.get(resources::CONFIG_MAPS, pod.namespace(), name);
    let data = found.map(|found| found.data.unwrap_or_default());
    require(data, optional, Error::NotFound("configmap", name.into()))
}

/// The data of a Secret; `None` if it is optional and missing.
fn secret(
    cache: &ObjectCache,
    pod: &Pod,
    name: &str,
    optional: Option<bool>,
) -> Result<Option<Variables>, Error> {
    let data = cache.secret_texts(pod.namespace(), name);
    require(data, optional, Error::NotFound("secret", name.into()))
}

fn select(
    data: Option<Variables>,
    optional: Option<bool>,
    key: &str,
    object: String,
) -> Result<Option<String>, Error> {
    let value = data.and_then(|mut data| data.remove(key));
    let key = key.to_owned();
    require(value, optional, Error::MissingKey { key, object })
}

fn require<T>(found: Option<T>, optional: Option<bool>, error: Error) -> Result<Option<T>, Error> {
    match found {
        None if optional != Some(true) => Err(error),
        found => Ok(found),
    }
}

/// `$(NAME)` becomes the value of a known variable, `$$` one dollar; anything else stays.
pub fn expand(text: &str, lookup: impl Fn(&str) -> Option<String>) -> String {
    let mut result = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('$') {
        result.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('$') {
            result.push('$');
            rest = after;
        } else if let Some((name, after)) = rest
            .strip_prefix('(')
            .and_then(|inner| inner.split_once(')'))
        {
            match lookup(name) {
                Some(value) => result.push_str(&value),
                None => result.push_str(&format!("$({name})")),
            }
            rest = after;
        } else {
            result.push('$');
        }
    }
    result.push_str(rest);
    result
}

/// Docker-link style variables for the Services in the pod's namespace, and always for the Service `kubernetes`.
fn service_variables(cache: &ObjectCache, pod: &Pod) -> BTreeMap<String, String> {
    let all = pod.spec().enable_service_links != Some(false);
    let mut variables = BTreeMap::new();
    // Some programs behave differently when they find the variables of the Service `kubernetes`.
    if super::compose::pod_options(pod).is_some() {
        return variables;
    }
    for ((namespace, name), json) in cache.list_json(resources::SERVICES) {
        let is_api_service = namespace == "default" && name == "kubernetes";
        if (is_api_service || (all && namespace == pod.namespace()))
            && let Some(service) = parse::<Service>(&json)
        {
            add_service(&mut variables, &name, &service);
        }
    }
    variables
}

fn add_service(variables: &mut BTreeMap<String, String>, name: &str, service: &Service) {
    let Some(spec) = &service.spec else { return };
    let cluster_ip = spec.cluster_ip.as_deref();
    let Some(ip) = cluster_ip.filter(|ip| !ip.is_empty() && *ip != "None") else {
        return;
    };
    let prefix = name.replace('-', "_").to_ascii_uppercase();
    let mut set = |key: String, value: String| {
        variables.insert(format!("{prefix}_{key}"), value);
    };
    for (idx, port) in spec.ports.iter().flatten().enumerate() {
        let protocol = port.protocol.as_deref().unwrap_or("TCP").to_lowercase();
        let url = format!("{protocol}://{ip}:{}", port.port);
        if idx == 0 {
            set("SERVICE_HOST".into(), ip.to_owned());
            set("SERVICE_PORT".into(), port.port.to_string());
            set("PORT".into(), url.clone());
        }
        if let Some(port_name) = port.name.as_deref().filter(|name| !name.is_empty()) {
            let port_name = port_name.replace('-', "_").to_ascii_uppercase();
            set(format!("SERVICE_PORT_{port_name}"), port.port.to_string());
        }
        let number = format!("PORT_{}_{}", port.port, protocol.to_ascii_uppercase());
        set(number.clone(), url);
        set(format!("{number}_PROTO"), protocol);
        set(format!("{number}_PORT"), port.port.to_string());
        set(format!("{number}_ADDR"), ip.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::expand;

    #[test]
    fn expansion_follows_upstreams_table() {
        let lookup = |name: &str| (name == "VAR_A").then(|| "A".to_owned());
        for (text, expected) in [
            ("$(VAR_A)", "A"),
            ("___$(VAR_A)___", "___A___"),
            ("$(VAR_B)", "$(VAR_B)"),
            ("$$(VAR_A)", "$(VAR_A)"),
            ("$$$(VAR_A)", "$A"),
            ("$VAR_A", "$VAR_A"),
            ("f$(VAR_A", "f$(VAR_A"),
            ("cost $", "cost $"),
        ] {
            assert_eq!(expand(text, lookup), expected, "{text}");
        }
    }
}
