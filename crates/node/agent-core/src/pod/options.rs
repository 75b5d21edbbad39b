//! Parses the annotations that hold a pod's options. These are Docker options for which Kubernetes
//! has no field (see [`kontiki_pod_options`]). No other code of a node reads these annotations.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::meta::annotation;
use kontiki_apimachinery::names::dns1123_label;
use kontiki_pod_options::{
    ContainerOptions, HOST_GATEWAY, LIFECYCLE_ANNOTATION, Lifecycles, POD_ANNOTATION, PodOptions,
};

use super::PodExt as _;

/// Why a pod's options cannot be parsed or applied.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    #[error("invalid annotation {POD_ANNOTATION}, or the annotation needs a newer agent: {0}")]
    Syntax(#[source] Arc<serde_json::Error>),
    #[error(
        "invalid annotation {LIFECYCLE_ANNOTATION}, or the annotation needs a newer agent: {0}"
    )]
    Lifecycle(Arc<serde_json::Error>),
    #[error("annotation {POD_ANNOTATION}: {0:?} is not a valid name or address")]
    Name(String),
    #[error("annotation {POD_ANNOTATION}: the limit {0:?} cannot be set")]
    Ulimit(String),
    #[error(
        "annotation {POD_ANNOTATION}: {0:?} is not a hostPath volume in /dev that is mounted at the device's path"
    )]
    Device(String),
}

/// The options of a pod, as parsed from one version of the Pod object.
///
/// Most methods treat an invalid annotation as absent. [`Self::container`] returns the error
/// instead, which prevents all containers of the pod from being created.
#[derive(Debug, Default)]
pub struct ParsedOptions {
    pod: Option<Box<PodOptions>>,
    lifecycles: Lifecycles,
    error: Option<Error>,
}

impl ParsedOptions {
    pub fn parse(pod: &Pod) -> Self {
        let options = parse_options(pod);
        let lifecycles = parse_lifecycles(pod);
        let error = lifecycles.as_ref().err().or(options.as_ref().err()).cloned();
        Self {
            pod: options.ok().flatten().map(Box::new),
            lifecycles: lifecycles.unwrap_or_default(),
            error,
        }
    }

    /// The options for the pod as a whole. If the annotation exists, even without any option, the
    /// pod behaves as under Docker in some respects.
    pub fn pod(&self) -> Option<&PodOptions> {
        self.pod.as_deref()
    }

    /// The name of the Service that the pod belongs to.
    pub fn service(&self) -> Option<&str> {
        self.pod()?.service.as_deref()
    }

    /// The lifecycles of the pod's regular containers.
    pub fn lifecycles(&self) -> &Lifecycles {
        &self.lifecycles
    }

    /// The options of a container. Returns the defaults if the annotation has no entry for the
    /// container.
    pub fn container(&self, name: &str) -> Result<ContainerOptions, Error> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }
        Ok(self.pod().and_then(|pod| pod.containers.get(name)).cloned().unwrap_or_default())
    }

    /// The volumes that the pod's containers ask for as devices.
    pub fn device_volumes(&self) -> BTreeSet<String> {
        let containers = self.pod().into_iter().flat_map(|pod| pod.containers.values());
        containers.flat_map(|it| &it.devices).map(|device| device.volume.clone()).collect()
    }
}

fn parse_options(pod: &Pod) -> Result<Option<PodOptions>, Error> {
    let Some(text) = annotation(&pod.metadata, POD_ANNOTATION) else {
        return Ok(None);
    };
    let options: PodOptions =
        serde_json::from_str(text).map_err(|error| Error::Syntax(Arc::new(error)))?;
    // These names and addresses are written into the pod's files in `/etc`, so each must be a
    // single word.
    let is_word = |name: &str| !name.is_empty() && name.bytes().all(|it| it.is_ascii_graphic());
    let is_address = |ip: &str| ip == HOST_GATEWAY || ip.parse::<IpAddr>().is_ok();
    let names = options
        .own_names
        .iter()
        .chain(&options.hostname)
        .chain(options.hosts.iter().map(|(name, _)| name));
    let addresses = options.hosts.iter().map(|(_, address)| address);
    let services = options.service.iter();
    let invalid = names
        .filter(|name| !is_word(name))
        .chain(addresses.filter(|address| !is_address(address)))
        .chain(services.filter(|name| !dns1123_label(name).is_empty()))
        .next()
        .cloned();
    invalid.map_or(Ok(Some(options)), |name| Err(Error::Name(name)))
}

fn parse_lifecycles(pod: &Pod) -> Result<Lifecycles, Error> {
    let Some(text) = annotation(&pod.metadata, LIFECYCLE_ANNOTATION) else {
        return Ok(Lifecycles::new());
    };
    let mut lifecycles: Lifecycles =
        serde_json::from_str(text).map_err(|error| Error::Lifecycle(Arc::new(error)))?;
    lifecycles.retain(|name, _| pod.spec().containers.iter().any(|it| it.name == *name));
    Ok(lifecycles)
}
