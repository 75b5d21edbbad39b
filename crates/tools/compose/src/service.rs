//! Converts a Compose service into a workload, and into the Service objects by which other
//! containers and the host reach it.
//!
//! As in Compose, other services can connect to any port under the names of the service, whether or
//! not it is healthy. A headless Service provides that. It also lists the ports that the file
//! names, so that an Ingress can lead to them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail, ensure};
use k8s_openapi::api::core::v1::{self, ServiceSpec};
use kontiki_pod_options::{NETWORKS_ANNOTATION, RestartPolicy};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::build::{self, Build};
use crate::deploy::Deploy;
use crate::domains::maintenance::{self, Page};
use crate::domains::{self, Domain};
use crate::fields::{self, set_annotation, set_label};
use crate::mapping::Mapping;
use crate::mounts::Mounts;
use crate::names::{EPHEMERAL, NAME, Names, PART_OF, PUBLISHED};
use crate::pod::{Container, Pod};
use crate::shared::Shared;
use crate::workload::{Record, Workload};
use crate::{container, networks, ports, schedule, security};

/// A condition of `depends_on`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Condition {
    Started,
    Healthy,
    Completed,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Dependency {
    pub service: String,
    pub condition: Condition,
    /// Whether `up` fails if the condition is not met.
    pub is_required: bool,
}

/// A converted service, with the services that use its network.
#[derive(Debug)]
pub struct Service {
    /// The name of the service in the Compose file.
    pub name: String,
    pub record: Record,
    /// The conditions that must be met before the service starts.
    pub after: Vec<Dependency>,
    /// Whether another service waits for this one to complete.
    pub is_awaited: bool,
    /// Whether the service gets new containers even if it has not changed.
    pub is_recreated: bool,
    pub builds: Vec<Build>,
    pub workload: Workload,
    /// The headless Service, and the Services of published ports.
    pub services: Vec<v1::Service>,
    /// The objects of the domain are in the project's `shared` objects.
    pub domain: Option<Domain>,
}

/// What the keys of a pod's containers contribute to its [`Service`].
#[derive(Default)]
struct Members {
    record: Record,
    builds: Vec<Build>,
}

pub fn is_headless(service: &v1::Service) -> bool {
    service.spec.as_ref().is_some_and(|it| it.cluster_ip.as_deref() == Some("None"))
}

impl Service {
    /// Whether this pod has a container for the Compose service `name`.
    pub fn runs(&self, name: &str) -> bool {
        self.record.services.values().any(|it| it == name)
    }
}

/// Converts services. Holds the parts of the project that all services use.
pub struct Converter<'a> {
    pub names: &'a Names<'a>,
    pub shared: Shared,
    /// The names of the networks, by their keys.
    pub networks: BTreeMap<String, String>,
    /// The top-level `secrets`, for builds.
    pub secrets: Value,
    /// The services that others wait for to complete.
    pub awaited: BTreeSet<String>,
}

impl Converter<'_> {
    /// Converts a service. `guests` are the services that use its network.
    pub fn convert(
        &mut self,
        name: &str,
        mut keys: Mapping<'_>,
        guests: Vec<(String, Mapping<'_>)>,
    ) -> Result<Service> {
        let names = self.names;
        let mut members = Members::default();
        let is_awaited = self.awaited.contains(name);
        let mut deploy = keys.nested("deploy")?;
        domains::refuse(&deploy, "this key belongs beside `deploy`, not below it")?;
        let mut settings = Deploy::take(&mut keys, &mut deploy, is_awaited)?;
        let object_name = names.workload(name);
        let mut pod = Pod::new(settings.is_single());
        pod.options.service = Some(object_name.clone());
        let networks = networks::convert_service_networks(
            &mut keys,
            name,
            &names.project,
            &self.networks,
            &mut pod,
        )?;
        let mut container = self.container(name, &mut keys, deploy, &mut pod, &mut members)?;
        let seed = format!("{}/{name}", names.project);
        let ports = ports::take(&mut keys, &seed, &mut container, &mut pod)?;
        pod.add(container, settings.lifecycle);
        let warnings = keys.warnings;
        let domain_key = keys.path(domains::KEY);
        let note = |key: &str, text: &str| warnings.push(format!("services.{name}.{key}: {text}"));
        // An `x-domain` may be empty on purpose, for example outside production.
        if keys.has(maintenance::KEY) && !keys.keys().any(|it| it == domains::KEY) {
            note(maintenance::KEY, "this key is ignored, because the service has no `x-domain`");
        }
        let routes = domains::take(&mut keys, &ports.named)?;
        let mut page = None;
        if !routes.is_empty() {
            page = Page::take(&mut keys, &mut self.shared.missing)?;
            ensure!(
                pod.is_on_host_network() || !networks.names.is_empty(),
                "{domain_key}: no request can reach a service with `network_mode: none`"
            );
            settings.keep_running().context(domain_key.clone())?;
            if settings.lifecycle.restart == RestartPolicy::No {
                note(
                    "restart",
                    "a container that exits is not restarted, so a crash takes the site down. To \
                     avoid that, set `restart: always`.",
                );
            }
        }
        keys.finish();
        for (guest, mut keys) in guests {
            keys.note(
                "network_mode",
                format!(
                    "this service runs as a container in the pod of {name}. It starts without \
                     waiting for {name}, and is scaled and replaced with it."
                ),
            );
            let reason = format!(
                "this service uses the network of {name}, so give `x-domain` to that service"
            );
            domains::refuse(&keys, &reason)?;
            for key in [schedule::KEY, maintenance::KEY] {
                ensure!(
                    !keys.has(key),
                    "{}: this service runs in the pod of {name}, so the key can only be given to \
                     that service",
                    keys.path(key)
                );
            }
            keys.skip(&["network_mode", "scale", "expose"]);
            let mut deploy = keys.nested("deploy")?;
            deploy.skip(&["replicas"]);
            let lifecycle = settings.guest_lifecycle(&mut keys, &mut deploy)?;
            let container = self.container(&guest, &mut keys, deploy, &mut pod, &mut members)?;
            pod.add(container, lifecycle);
            keys.finish();
        }
        let Members { mut record, builds } = members;
        record.after.retain(|it| record.services.values().all(|member| *member != it.service));
        for claim in std::mem::take(&mut pod.claims) {
            self.shared.add(json!(claim));
        }

        let labels = fields::labels(&[(NAME, &names.services[name]), (PART_OF, &names.label)]);
        settings.plan_updates(&pod, !routes.is_empty(), &note);
        let domain = (!routes.is_empty()).then(|| {
            Domain::new(routes, page, names, (&object_name, &labels), &settings, &mut pod, &note)
        });
        if let Some(domain) = &domain {
            domain.check_unique(&self.shared.objects).context(domain_key)?;
            self.shared.objects.extend(domain.objects());
        }
        let metadata = |suffix: &str| {
            let mut metadata = names.metadata(&format!("{object_name}{suffix}"));
            set_label(&mut metadata, NAME, &names.services[name]);
            metadata
        };
        let object = |suffix: &str, mut spec: ServiceSpec, ignores_health: bool| {
            spec.selector = Some(labels.clone());
            spec.publish_not_ready_addresses = ignores_health.then_some(true);
            v1::Service { metadata: metadata(suffix), spec: Some(spec), status: None }
        };
        let spec = ServiceSpec {
            cluster_ip: Some("None".to_owned()),
            ports: ports::tcp_ports(&ports.named),
            ..Default::default()
        };
        let mut headless = object("", spec, true);
        set_annotation(&mut headless.metadata, NETWORKS_ANNOTATION, &json!(networks).to_string());
        let mut services = vec![headless];
        for (suffix, type_, ports) in
            [(PUBLISHED, "LoadBalancer", ports.published), (EPHEMERAL, "NodePort", ports.ephemeral)]
        {
            if !ports.is_empty() {
                let spec = ServiceSpec {
                    type_: Some(type_.to_owned()),
                    ports: Some(ports.into_values().collect()),
                    ..Default::default()
                };
                // An unhealthy pod only stops getting traffic if the service has other pods to take
                // over.
                services.push(object(suffix, spec, !settings.has_other_pods(&pod)));
            }
        }
        Ok(Service {
            name: name.to_owned(),
            after: record.after.clone(),
            record,
            is_awaited,
            is_recreated: false,
            builds,
            workload: settings.into_workload(pod, metadata(""), labels),
            services,
            domain,
        })
    }

    /// Consumes the keys that each container of a pod has for itself.
    fn container(
        &self,
        name: &str,
        keys: &mut Mapping<'_>,
        mut deploy: Mapping<'_>,
        pod: &mut Pod,
        members: &mut Members,
    ) -> Result<Container> {
        let image = match keys.text("image")? {
            Some(image) => image,
            None if keys.has("build") => {
                format!("{}-{name}", self.names.project).to_ascii_lowercase()
            }
            None => bail!("{}: either image or build is required", keys.path_in_file),
        };
        let mut container = Container::new(&self.names.services[name], &image);
        let policy = keys.text("pull_policy")?.unwrap_or_default();
        let pull_policy = match policy.as_str() {
            "always" => "Always",
            "never" => "Never",
            "" | "missing" | "if_not_present" | "build" => "IfNotPresent",
            other => {
                keys.note(
                    "pull_policy",
                    format!("{other} is ignored: the image is only pulled if the node lacks it"),
                );
                "IfNotPresent"
            }
        };
        container.spec.image_pull_policy = Some(pull_policy.to_owned());
        members.builds.extend(build::take(keys, &image, policy == "build", &self.secrets)?);
        container::take(keys, &mut deploy, &mut container, pod)?;
        security::take(keys, &mut container, pod)?;
        let mut mounts = Mounts {
            service_name: name,
            names: self.names,
            shared: &self.shared,
            container: &mut container,
            pod,
        };
        mounts.take(keys)?;
        pod.take_labels(keys)?;
        dependencies(keys, &mut members.record)?;
        members.record.services.insert(container.spec.name.clone(), name.to_owned());
        // `develop` is only for `docker compose watch`, and `attach` for the output of `up`.
        keys.skip(&["profiles", "develop", "attach"]);
        deploy.finish();
        Ok(container)
    }
}

fn dependencies(keys: &mut Mapping<'_>, record: &mut Record) -> Result<()> {
    for (name, mut entry) in keys.entries("depends_on")? {
        let condition = match entry.text("condition")?.as_deref() {
            Some("service_healthy") => Condition::Healthy,
            Some("service_completed_successfully") => Condition::Completed,
            _ => Condition::Started,
        };
        if entry.flag("restart")? {
            record.restarts_with.insert(name.clone());
        }
        record.after.push(Dependency {
            service: name,
            condition,
            is_required: entry.take("required") != Some(false.into()),
        });
        entry.finish();
    }
    Ok(())
}
