//! The input of a controller: a snapshot of the whole state, the time, and the heartbeats of nodes.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::Resource;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference, Time};
use kontiki_apimachinery::cluster_network::{ClusterNetwork, IPV4_NODE_PREFIX_LEN};
use kontiki_apimachinery::time::{time, unix_ms};
use kontiki_base::resources::{PODS, ResourceId};
use kontiki_kinds::Kinds;
use kontiki_queries::NeighbourVerdicts;
use kontiki_registry::pod_header::sole_controller;
use kontiki_state::{Object, Snapshot};
use serde::de::DeserializeOwned;

use crate::{ApiResponses, CertificateSigner, Error, Indexes, PartialPod, WorkKey};

/// Cluster configuration that is not stored as objects.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The pod addresses of all nodes.
    pub cluster_cidr: ClusterNetwork,
    pub service_cidr: ClusterNetwork,
    /// The prefix length of each node's IPv4 pod CIDR.
    pub node_mask: u8,
    /// How long an Event is kept after it last occurred.
    pub event_ttl: Duration,
    /// Whether this is a cluster of `kontiki up`, whose replicas and nodes share one machine.
    pub is_local_cluster: bool,
    /// Whether there is an API server at all. Simulations have none.
    pub serves_api: bool,
    /// Where the replicas serve the API: address and port, sorted.
    pub api_endpoints: Vec<(String, u16)>,
    /// The API's CA, for `kube-root-ca.crt`; empty to publish none.
    pub root_ca_pem: String,
    /// The SHA-256 of `root_ca_pem`, by which nodes detect a CA rotation. Empty if the CA was never
    /// rotated.
    pub rotated_ca_digest: String,
    /// The CA of the client certificate that is presented to aggregated API servers; empty to
    /// publish none.
    pub front_proxy_ca_pem: String,
    /// Signs with the API's CA; `None` to sign nothing.
    pub signer: Option<Arc<dyn CertificateSigner>>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            cluster_cidr: ClusterNetwork::DEFAULT_PODS,
            service_cidr: ClusterNetwork::DEFAULT_SERVICES,
            node_mask: IPV4_NODE_PREFIX_LEN,
            event_ttl: Duration::from_secs(3600),
            is_local_cluster: false,
            serves_api: false,
            api_endpoints: Vec::new(),
            root_ca_pem: String::new(),
            rotated_ca_digest: String::new(),
            front_proxy_ca_pem: String::new(),
            signer: None,
        }
    }
}

/// A consistent view of the cluster for one reconcile.
pub struct View<'a> {
    /// All objects at one revision.
    pub snapshot: &'a Snapshot,
    /// The current time, in Unix milliseconds.
    pub now_ms: u64,
    /// Returns the time of a node's last heartbeat, in Unix milliseconds.
    pub heartbeats: &'a dyn Fn(&str) -> Option<u64>,
    /// What other nodes know about the nodes whose heartbeats are missing.
    pub verdicts: &'a NeighbourVerdicts,
    /// Since when this replica has led without an outage: nodes get a full grace period from then.
    pub leader_since_ms: u64,
    pub settings: &'a Settings,
    /// The built-in kinds and those that the snapshot's CRDs define.
    pub kinds: &'a Kinds,
    /// The responses to the requests of earlier plans.
    pub responses: &'a ApiResponses,
    pub indexes: &'a Indexes,
    /// Called with the error if an object cannot be decoded but the controller can continue.
    pub on_decode_error: &'a dyn Fn(&Error),
}

/// A stored object together with its decoded form, to which it dereferences.
#[derive(Debug)]
pub struct Stored<T> {
    pub object: Arc<Object>,
    typed: Arc<T>,
}

impl<T> Clone for Stored<T> {
    fn clone(&self) -> Self {
        Self { object: self.object.clone(), typed: self.typed.clone() }
    }
}

/// Two values are equal if they are the same revision of the same object.
impl<T> PartialEq for Stored<T> {
    fn eq(&self, other: &Self) -> bool {
        self.object.revision == other.object.revision && self.object.key == other.object.key
    }
}

impl<T> Deref for Stored<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.typed
    }
}

impl<T> Stored<T> {
    pub fn name(&self) -> &str {
        &self.object.key.name
    }

    pub fn namespace(&self) -> &str {
        &self.object.key.namespace
    }

    pub fn uid(&self) -> &str {
        &self.object.header.uid
    }
}

impl<T: Resource> Stored<T> {
    pub fn as_owner(&self) -> OwnerId<'_> {
        OwnerId { namespace: self.namespace(), kind: T::KIND, name: self.name(), uid: self.uid() }
    }
}

/// Identifies a namespaced owner. Its UID is not enough: anybody can copy that into a reference
/// which names another object, or which is in another namespace.
#[derive(Debug, Clone, Copy)]
pub struct OwnerId<'a> {
    pub namespace: &'a str,
    pub kind: &'a str,
    pub name: &'a str,
    pub uid: &'a str,
}

impl OwnerId<'_> {
    /// Whether this owner is the controller of `object`.
    pub fn controls(self, object: &Object) -> Result<bool, Error> {
        if *object.key.namespace != *self.namespace {
            return Ok(false);
        }
        let id = (self.kind, self.name, self.uid);
        match sole_controller(&object.header) {
            Some(owner) => Ok((owner.kind, owner.name, owner.uid) == id),
            None => with_metadata(object, |metadata| {
                controller_of(metadata)
                    .is_some_and(|it| (it.kind.as_str(), it.name.as_str(), it.uid.as_str()) == id)
            }),
        }
    }
}

pub fn resource_of<T: Resource>() -> ResourceId {
    ResourceId::from_parts(T::GROUP, T::URL_PATH_SEGMENT)
}

/// Decodes a stored object.
pub fn typed<T: DeserializeOwned + Send + Sync + 'static>(
    object: Arc<Object>,
) -> Result<Stored<T>, Error> {
    let typed = decoded::<T>(&object)?;
    Ok(Stored { object, typed })
}

fn decoded<T: DeserializeOwned + Send + Sync + 'static>(object: &Object) -> Result<Arc<T>, Error> {
    object.typed::<T>().map_err(|error| Error::Undecodable(error.to_string()))
}

impl View<'_> {
    pub fn get<T>(&self, namespace: &str, name: &str) -> Result<Option<Stored<T>>, Error>
    where
        T: Resource + DeserializeOwned + Send + Sync + 'static,
    {
        self.snapshot.find(&resource_of::<T>(), namespace, name).map(typed).transpose()
    }

    /// The objects of a namespace, or of all. Fails if one cannot be decoded, for callers that must
    /// not mistake it for absent.
    pub fn list<T>(&self, namespace: Option<&str>) -> Result<Vec<Stored<T>>, Error>
    where
        T: Resource + DeserializeOwned + Send + Sync + 'static,
    {
        self.snapshot.list(&resource_of::<T>(), namespace, None).map(typed).collect()
    }

    /// Like `list`, but skips undecodable objects, so that they do not block work on the others.
    pub fn list_decodable<T>(&self, namespace: Option<&str>) -> Vec<Stored<T>>
    where
        T: Resource + DeserializeOwned + Send + Sync + 'static,
    {
        self.list_with_undecodable(namespace).0
    }

    /// Like `list`, but also returns the objects that cannot be decoded, since they still exist.
    pub fn list_with_undecodable<T>(
        &self,
        namespace: Option<&str>,
    ) -> (Vec<Stored<T>>, Vec<Arc<Object>>)
    where
        T: Resource + DeserializeOwned + Send + Sync + 'static,
    {
        let mut found = Vec::new();
        let mut undecodable = Vec::new();
        for object in self.snapshot.list(&resource_of::<T>(), namespace, None) {
            match self.try_decode(object.clone()) {
                Some(list_decodable) => found.push(list_decodable),
                None => undecodable.push(object),
            }
        }
        (found, undecodable)
    }

    /// Decodes an object, or reports the error and returns `None`.
    pub fn try_decode<T>(&self, object: Arc<Object>) -> Option<Stored<T>>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        let found = typed(object);
        if let Err(error) = &found {
            (self.on_decode_error)(error);
        }
        found.ok()
    }

    /// The objects of type `T` whose controller is `owner`.
    pub fn controlled<T>(&self, owner: OwnerId<'_>) -> Result<Vec<Stored<T>>, Error>
    where
        T: Resource + DeserializeOwned + Send + Sync + 'static,
    {
        self.controlled_objects::<T>(owner).map(|object| typed(object?)).collect()
    }

    /// Like `controlled`, but leaves the objects undecoded, and only reads those that are taken.
    pub fn controlled_objects<'a, T: Resource>(
        &'a self,
        owner: OwnerId<'a>,
    ) -> impl Iterator<Item = Result<Arc<Object>, Error>> + use<'a, T> {
        let dependents = self.snapshot.by_owner_in(owner.uid, &resource_of::<T>(), owner.namespace);
        dependents.filter_map(move |object| {
            owner.controls(&object).map(|is_controlled| is_controlled.then_some(object)).transpose()
        })
    }

    /// The work keys of all objects of a resource.
    pub fn keys(&self, resource: &ResourceId) -> Vec<WorkKey> {
        let objects = self.snapshot.list(resource, None, None);
        objects.map(|object| WorkKey::for_object(&object)).collect()
    }

    /// Whether an object has been removed, or replaced by another one of the same name.
    pub fn is_gone(&self, object: &Object) -> bool {
        let stored = self.snapshot.get(&object.key);
        stored.is_none_or(|stored| stored.header.uid != object.header.uid)
    }

    /// The current time as an API timestamp.
    pub fn now(&self) -> Time {
        time(self.now_ms)
    }
}

/// Reads the metadata of any object. A pod is decoded as `PartialPod`, so that the result is shared
/// with other readers.
pub fn with_metadata<T>(object: &Object, read: impl FnOnce(&ObjectMeta) -> T) -> Result<T, Error> {
    #[derive(serde::Deserialize)]
    struct Partial {
        metadata: ObjectMeta,
    }
    if object.key.resource == PODS
        && let Ok(pod) = decoded::<PartialPod>(object)
    {
        return Ok(read(&pod.metadata));
    }
    Ok(read(&decoded::<Partial>(object)?.metadata))
}

/// The reference to an object's controller.
pub fn controller_of(metadata: &ObjectMeta) -> Option<&OwnerReference> {
    metadata.owner_references.iter().flatten().find(|owner| owner.controller == Some(true))
}

/// The creation time in Unix milliseconds, or 0 if it is not set.
pub fn created_ms(metadata: &ObjectMeta) -> u64 {
    metadata.creation_timestamp.as_ref().map_or(0, unix_ms)
}
