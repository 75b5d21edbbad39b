//! Builds the environment variables of a container. Sources, precedence and `$(VAR)` expansion are
//! the same as in the kubelet.

pub(crate) mod file;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, EnvFromSource, EnvVar, EnvVarSource, Pod, Service};
use kontiki_agent_core::cache::references::{ObjectData, ObjectKind, ReferencedObjects};
use kontiki_agent_core::cache::{ObjectCache, parse};
use kontiki_agent_core::events::EventRecorder;
use kontiki_agent_core::expansion::{Budget, expand, max_string_bytes};
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_agent_core::pod::downward_api::{PodAddresses, field, resource};
use kontiki_agent_core::pod::options::ParsedOptions;
use kontiki_base::resources;

use self::file::EnvFiles;
use super::Error;
use super::files::ContainerFiles;

type Variables = BTreeMap<String, String>;

pub fn build(
    node: &NodeInfo,
    cache: &ObjectCache,
    events: &EventRecorder,
    files: &dyn ContainerFiles,
    pod: &Pod,
    options: &ParsedOptions,
    container: &Container,
    addresses: &PodAddresses,
    budget: &mut Budget,
) -> Result<Variables, Error> {
    let mut builder = Builder {
        node,
        pod,
        container,
        addresses,
        objects: ReferencedObjects::new(cache, pod.namespace()),
        files,
        env_files: EnvFiles::default(),
        budget,
        variables: Variables::new(),
        non_utf8_keys: BTreeSet::new(),
    };
    // Each source overrides the previous ones.
    builder.add_services(cache, options)?;
    for source in container.env_from.iter().flatten() {
        builder.add_all_keys(source)?;
    }
    for variable in container.env.iter().flatten() {
        builder.add_variable(variable)?;
    }
    // The OCI runtime would refuse such variables too, but its message would not name the variable,
    // or might quote a secret.
    for (name, value) in &builder.variables {
        if value.contains('\0') {
            return Err(Error::NulInVariable(name.clone()));
        }
        if name.len() + "=".len() + value.len() > max_string_bytes() {
            return Err(Error::VariableTooLong(name.clone(), max_string_bytes()));
        }
    }
    // Runtimes only accept text in variables, so invalid UTF-8 has been replaced. That is only a
    // warning, because `envFrom` also imports keys that the program only reads from a volume, such
    // as a keystore.
    if !builder.non_utf8_keys.is_empty() {
        let message = format!(
            "Replaced bytes that are not valid UTF-8 in environment variables from {}. Mount \
             binary data as a volume, or encode it as text.",
            Vec::from_iter(builder.non_utf8_keys).join(", ")
        );
        events.warning(pod, Some(&container.name), "InvalidEnvironmentVariableValues", &message);
    }
    Ok(builder.variables)
}

struct Builder<'a> {
    node: &'a NodeInfo,
    pod: &'a Pod,
    container: &'a Container,
    addresses: &'a PodAddresses,
    objects: ReferencedObjects<'a>,
    files: &'a dyn ContainerFiles,
    env_files: EnvFiles,
    budget: &'a mut Budget,
    variables: Variables,
    /// The keys whose values were not valid UTF-8, as descriptions for the warning.
    non_utf8_keys: BTreeSet<String>,
}

impl Builder<'_> {
    fn set(&mut self, name: String, value: String) -> Result<(), Error> {
        self.budget.charge(name.len() + "=".len() + value.len())?;
        self.variables.insert(name, value);
        Ok(())
    }

    fn text(&mut self, kind: ObjectKind, name: &str, key: &str, value: &[u8]) -> String {
        let text = String::from_utf8_lossy(value);
        if matches!(text, Cow::Owned(_)) {
            self.non_utf8_keys.insert(format!("key {key} of {kind:?} {name}"));
        }
        text.into_owned()
    }

    /// Adds Docker-link style variables for the Services in the pod's namespace, and always for the
    /// Service `kubernetes`.
    fn add_services(&mut self, cache: &ObjectCache, options: &ParsedOptions) -> Result<(), Error> {
        // A pod with Docker options gets no Service variables, as under Docker. Some programs
        // behave differently when they find the variables of the Service `kubernetes`.
        if options.pod().is_some() {
            return Ok(());
        }
        let all = self.pod.spec().enable_service_links != Some(false);
        for ((namespace, name), json) in cache.list_json(resources::SERVICES) {
            let is_api_service = namespace == "default" && name == "kubernetes";
            if (is_api_service || (all && namespace == self.pod.namespace()))
                && let Some(service) = parse::<Service>(&json)
            {
                let mut variables = Variables::new();
                add_service(&mut variables, &name, &service);
                variables.into_iter().try_for_each(|(name, value)| self.set(name, value))?;
            }
        }
        Ok(())
    }

    fn add_all_keys(&mut self, source: &EnvFromSource) -> Result<(), Error> {
        let prefix = source.prefix.as_deref().unwrap_or("");
        let config_map =
            source.config_map_ref.iter().map(|it| (ObjectKind::ConfigMap, &it.name, it.optional));
        let secret = source.secret_ref.iter().map(|it| (ObjectKind::Secret, &it.name, it.optional));
        for (kind, name, optional) in config_map.chain(secret) {
            if let Some(object) = self.object(kind, name, optional)? {
                for (key, value) in &object.data {
                    let value = self.text(kind, name, key, value);
                    self.set(format!("{prefix}{key}"), value)?;
                }
            }
        }
        Ok(())
    }

    fn add_variable(&mut self, variable: &EnvVar) -> Result<(), Error> {
        let value = match &variable.value_from {
            Some(source) => self.value_from(source)?,
            None => {
                let text = variable.value.as_deref().unwrap_or("");
                let limit = max_string_bytes();
                let expanded = expand(text, |name| self.variables.get(name), limit);
                Some(expanded.ok_or_else(|| Error::VariableTooLong(variable.name.clone(), limit))?)
            }
        };
        value.map_or(Ok(()), |value| self.set(variable.name.clone(), value))
    }

    fn value_from(&mut self, source: &EnvVarSource) -> Result<Option<String>, Error> {
        if let Some(reference) = &source.field_ref {
            return Ok(Some(field(self.pod, self.addresses, &reference.field_path)?));
        }
        if let Some(reference) = &source.resource_field_ref {
            let name = reference.container_name.as_deref();
            let named = name.and_then(|name| self.pod.container(name));
            let container = named.unwrap_or(self.container);
            return Ok(Some(resource(self.node, self.pod, container, reference)?));
        }
        if let Some(it) = &source.config_map_key_ref {
            return self.key(ObjectKind::ConfigMap, &it.name, &it.key, it.optional);
        }
        if let Some(it) = &source.secret_key_ref {
            return self.key(ObjectKind::Secret, &it.name, &it.key, it.optional);
        }
        if let Some(reference) = &source.file_key_ref {
            return self.files.env_value(&mut self.env_files, self.pod, reference);
        }
        Ok(None)
    }

    /// A ConfigMap or Secret; `None` if it is optional and missing.
    fn object(
        &mut self,
        kind: ObjectKind,
        name: &str,
        optional: Option<bool>,
    ) -> Result<Option<Arc<ObjectData>>, Error> {
        let error = Error::NotFound(kind.lowercase(), name.into());
        require(self.objects.get(kind, name), optional, error)
    }

    fn key(
        &mut self,
        kind: ObjectKind,
        name: &str,
        key: &str,
        optional: Option<bool>,
    ) -> Result<Option<String>, Error> {
        let found = self.object(kind, name, optional)?;
        let value = found.and_then(|found| Some(self.text(kind, name, key, found.data.get(key)?)));
        let key = key.to_owned();
        let object = format!("{kind:?} {}/{name}", self.pod.namespace());
        require(value, optional, Error::MissingKey { key, object })
    }
}

fn require<T>(found: Option<T>, optional: Option<bool>, error: Error) -> Result<Option<T>, Error> {
    match found {
        None if optional != Some(true) => Err(error),
        found => Ok(found),
    }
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
    use kontiki_agent_core::outbox::Outbox;
    use kontiki_base::clock::ManualClock;
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{change, default_node_info};

    /// Builds the environment of a container in a pod that has `n_containers` identical containers.
    fn environment(container: &Value, n_containers: usize) -> Result<Variables, Error> {
        environment_with_events(container, n_containers, Arc::default())
    }

    fn environment_with_events(
        container: &Value,
        n_containers: usize,
        outbox: Arc<Outbox>,
    ) -> Result<Variables, Error> {
        let binary = json!({"data": {"BINARY": "Yf8=", "TEXT": "w6Q="}});
        let service = json!({"spec": {"clusterIP": "10.96.0.5", "ports": [{"port": 80}]}});
        let small = json!({"data": {"WEB_PORT": "map", "A": "map"}, "binaryData": {"B": "AA=="}});
        let large = json!({"data": {"LARGE": "x".repeat(max_string_bytes())}});
        let cache = ObjectCache::default();
        cache.apply(
            true,
            vec![
                change(resources::SERVICES, "red", "web", "", &service),
                change(resources::CONFIG_MAPS, "red", "small", "", &small),
                change(resources::CONFIG_MAPS, "red", "large", "", &large),
                change(resources::SECRETS, "red", "binary", "", &binary),
            ],
        );
        let spec = json!({"containers": vec![container; n_containers]});
        let pod = json!({"metadata": {"namespace": "red"}, "spec": spec});
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let node = default_node_info();
        let container = &pod.spec().containers[0];
        let addresses =
            PodAddresses { pod_ip: None, pod_ipv6: None, host_ip: node.ip(), host_ipv6: None };
        let events = EventRecorder::new("n".into(), ManualClock::new(0), outbox);
        build(
            &node,
            &cache,
            &events,
            &crate::simulated::Simulated,
            &pod,
            &ParsedOptions::default(),
            container,
            &addresses,
            &mut Budget::new(&pod, container),
        )
    }

    #[test]
    fn env_overrides_env_from_which_overrides_services() {
        let container = json!({
            "envFrom": [{"configMapRef": {"name": "small"}}, {"configMapRef": {"name": "large"}}],
            "env": [
                {"name": "A", "value": "$(A) $(WEB_PORT) $(WEB_SERVICE_HOST) $(B)"},
                {"name": "LARGE"},
            ],
        });
        let variables = environment(&container, 1).unwrap();
        assert_eq!(variables["A"], "map map 10.96.0.5 $(B)");
        assert_eq!(variables["LARGE"], "");
    }

    #[test]
    fn variable_that_the_kernel_would_refuse_is_named() {
        let double = json!({"name": "V", "value": "x$(V)$(V)"});
        let doubling = json!({"env": vec![double; 64]});
        let imported = json!({"envFrom": [{"configMapRef": {"name": "large"}}]});
        for (container, expected) in [(doubling, "V"), (imported, "LARGE")] {
            let error = environment(&container, 1).unwrap_err();
            assert!(
                matches!(&error, Error::VariableTooLong(name, _) if name == expected),
                "{error}"
            );
        }
    }

    #[test]
    fn containers_share_the_limit_of_their_pod() {
        let container = json!({"env": [{"name": "V", "value": "x".repeat(100_000)}]});
        assert!(environment(&container, 100).is_ok());
        let error = environment(&container, 200).unwrap_err();
        assert!(error.to_string().contains("arguments exceed 83886 bytes"), "{error}");
    }

    #[test]
    fn value_that_is_not_utf8_causes_a_warning() {
        let source = json!({"secretKeyRef": {"name": "binary", "key": "BINARY"}});
        for container in [
            json!({"envFrom": [{"secretRef": {"name": "binary"}}]}),
            json!({"env": [{"name": "BINARY", "valueFrom": source}]}),
        ] {
            let outbox = Arc::new(Outbox::default());
            let variables = environment_with_events(&container, 1, Arc::clone(&outbox)).unwrap();
            assert_eq!(variables["BINARY"], "a\u{fffd}");
            let events = outbox.take().unwrap().events_json;
            assert_eq!(events.len(), 1);
            let event: Value = serde_json::from_slice(&events[0]).unwrap();
            let message = event["message"].as_str().unwrap();
            assert!(message.contains("from key BINARY of Secret binary."), "{message}");
        }
    }
}
