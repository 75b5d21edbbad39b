//! The registered DRA drivers, and a client for `dra.v1.DRAPlugin`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use kontiki_agent_core::kubelet_plugin::{self, PluginInfo, call, connect};
use parking_lot::Mutex;
use tokio::net::UnixStream;
use tokio::sync::MutexGuard;
use tonic::transport::Channel;

use super::{Error, PreparedClaim, PreparedDevice};

#[derive(Default)]
pub struct DraDrivers {
    /// The drivers with their registration sockets, newest last. A driver has two entries during a
    /// rolling update.
    drivers: Mutex<Vec<(PathBuf, Driver)>>,
    /// The names of the drivers that have registered since the last call of `take_alive`.
    newly_registered: Mutex<BTreeSet<String>>,
    /// Serializes calls, so that a claim which two pods share is not released for one of them while
    /// it is being prepared for the other.
    lock: tokio::sync::Mutex<()>,
}

#[derive(Debug, Clone)]
struct Driver {
    name: String,
    socket: PathBuf,
    prepare: &'static str,
    unprepare: &'static str,
}

const NO_RESULT: &str = "the driver's response has no result for the claim";

/// Supported service versions with their prepare and unprepare paths, in order of preference. Their
/// messages are the same.
const VERSIONS: [(&str, &str, &str); 2] = [
    (
        "v1.DRAPlugin",
        "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodePrepareResources",
        "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodeUnprepareResources",
    ),
    (
        "v1beta1.DRAPlugin",
        "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin/NodePrepareResources",
        "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin/NodeUnprepareResources",
    ),
];

/// The request of both `NodePrepareResources` and `NodeUnprepareResources`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ClaimsRequest {
    #[prost(message, repeated, tag = "1")]
    pub claims: Vec<Claim>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Claim {
    #[prost(string, tag = "1")]
    pub namespace: String,
    #[prost(string, tag = "2")]
    pub uid: String,
    #[prost(string, tag = "3")]
    pub name: String,
}

/// The results by claim uid.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct PrepareResponse {
    #[prost(btree_map = "string, message", tag = "1")]
    pub claims: BTreeMap<String, PrepareResult>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct PrepareResult {
    #[prost(message, repeated, tag = "1")]
    pub devices: Vec<Device>,
    #[prost(string, tag = "2")]
    pub error: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Device {
    #[prost(string, repeated, tag = "1")]
    pub request_names: Vec<String>,
    #[prost(string, tag = "2")]
    pub pool_name: String,
    #[prost(string, tag = "3")]
    pub device_name: String,
    #[prost(string, repeated, tag = "4")]
    pub cdi_device_ids: Vec<String>,
    #[prost(string, optional, tag = "5")]
    pub share_id: Option<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct UnprepareResponse {
    #[prost(btree_map = "string, message", tag = "1")]
    pub claims: BTreeMap<String, UnprepareResult>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct UnprepareResult {
    #[prost(string, tag = "1")]
    pub error: String,
}

impl DraDrivers {
    pub fn register(
        &self,
        registered: &Path,
        info: &PluginInfo,
    ) -> Result<(), kubelet_plugin::Error> {
        let offered = &info.supported_versions;
        let (_, prepare, unprepare) = VERSIONS
            .into_iter()
            .find(|(version, ..)| offered.iter().any(|offered| offered == version))
            .ok_or_else(|| kubelet_plugin::Error::UnsupportedVersions(offered.clone()))?;
        // Without a socket of its own, a driver serves on the one that it registered with.
        let socket = match info.endpoint.as_str() {
            "" => registered.to_owned(),
            endpoint => PathBuf::from(endpoint),
        };
        let driver = Driver { name: info.name.clone(), socket, prepare, unprepare };
        self.forget(registered);
        self.newly_registered.lock().insert(info.name.clone());
        self.drivers.lock().push((registered.to_owned(), driver));
        Ok(())
    }

    /// Removes the driver whose registration socket is gone.
    pub(crate) fn forget(&self, registered: &Path) {
        self.drivers.lock().retain(|(socket, _)| socket != registered);
    }

    /// Fails if no driver of this name is registered.
    pub(super) fn require(&self, name: &str) -> Result<(), Error> {
        if self.all().iter().any(|driver| driver.name == name) {
            return Ok(());
        }
        Err(Error::NotRegistered(name.to_owned()))
    }

    fn all(&self) -> Vec<Driver> {
        self.drivers.lock().iter().map(|(_, driver)| driver.clone()).collect()
    }

    /// Returns the names of the drivers that accept connections, or have registered since the last
    /// call. Being registered is not enough, because a killed driver leaves its sockets behind.
    pub(super) async fn take_alive(&self) -> BTreeSet<String> {
        let mut names = std::mem::take(&mut *self.newly_registered.lock());
        for driver in self.all() {
            if UnixStream::connect(&driver.socket).await.is_ok() {
                names.insert(driver.name);
            }
        }
        names
    }

    /// Connects to the newest instance of a driver that accepts connections.
    async fn connect(&self, name: &str) -> Result<(Driver, Channel), Error> {
        let mut error = Error::NotRegistered(name.to_owned());
        for driver in self.all().into_iter().rev().filter(|driver| driver.name == name) {
            match connect(&driver.socket).await {
                Ok(channel) => return Ok((driver, channel)),
                Err(refused) => error = refused.into(),
            }
        }
        Err(error)
    }

    pub(super) async fn lock(&self) -> MutexGuard<'_, ()> {
        self.lock.lock().await
    }

    pub(super) async fn prepare(&self, part: &PreparedClaim) -> Result<Vec<PreparedDevice>, Error> {
        let (driver, channel) = self.connect(&part.driver).await?;
        let mut response: PrepareResponse = call(channel, driver.prepare, part.claims())
            .await
            .map_err(|status| part.failed("prepare", kubelet_plugin::Error::Rpc(status)))?;
        let ready = match response.claims.remove(&part.uid) {
            Some(result) if result.error.is_empty() => result,
            Some(result) => return Err(part.failed("prepare", result.error)),
            None => return Err(part.failed("prepare", NO_RESULT)),
        };
        let prepared = ready.devices.into_iter().map(|device| PreparedDevice {
            requests: device.request_names,
            ids: device.cdi_device_ids,
            pool: device.pool_name,
            name: device.device_name,
            share_id: device.share_id,
        });
        Ok(prepared.collect())
    }

    pub(super) async fn unprepare(&self, part: &PreparedClaim) -> Result<(), Error> {
        let (driver, channel) = self.connect(&part.driver).await?;
        let mut response: UnprepareResponse = call(channel, driver.unprepare, part.claims())
            .await
            .map_err(|status| part.failed("unprepare", kubelet_plugin::Error::Rpc(status)))?;
        match response.claims.remove(&part.uid) {
            Some(result) if result.error.is_empty() => Ok(()),
            Some(result) => Err(part.failed("unprepare", result.error)),
            None => Err(part.failed("unprepare", NO_RESULT)),
        }
    }
}

impl PreparedClaim {
    fn claims(&self) -> ClaimsRequest {
        let claim = Claim {
            namespace: self.namespace.clone(),
            uid: self.uid.clone(),
            name: self.name.clone(),
        };
        ClaimsRequest { claims: vec![claim] }
    }

    fn failed(
        &self,
        action: &'static str,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Error {
        Error::Driver {
            driver: self.driver.clone(),
            action,
            claim: self.name.clone(),
            source: source.into(),
        }
    }
}
