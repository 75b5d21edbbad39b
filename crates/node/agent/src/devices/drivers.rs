//! The registered drivers of devices, and the calls to them (`dra.v1.DRAPlugin`).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use tokio::sync::MutexGuard;

use super::{Prepared, Share};
use crate::csi::messages::{PluginInfo, call, connect};

/// The drivers.
#[derive(Default)]
pub struct Drivers {
    /// By the socket that they registered with, the newest last: while a driver is updated there are two.
    known: Mutex<Vec<(PathBuf, Driver)>>,
    /// Serializes calls, so that a claim which two pods share is not released for one of them while it is being prepared for
    /// the other.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Debug, Clone)]
struct Driver {
    name: String,
    socket: PathBuf,
    prepare: &'static str,
    take_back: &'static str,
}

/// Versions of the service by the name that drivers have for them, the best first; they say the same.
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

/// Claims to prepare, or to take back.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Claims {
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

/// What became of them, by uid.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Readied {
    #[prost(btree_map = "string, message", tag = "1")]
    pub claims: BTreeMap<String, Ready>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Ready {
    #[prost(message, repeated, tag = "1")]
    pub devices: Vec<Device>,
    #[prost(string, tag = "2")]
    pub error: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Device {
    #[prost(string, repeated, tag = "1")]
    pub request_names: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    pub cdi_device_ids: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct TakenBack {
    #[prost(btree_map = "string, message", tag = "1")]
    pub claims: BTreeMap<String, Taken>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Taken {
    #[prost(string, tag = "1")]
    pub error: String,
}

impl Drivers {
    /// A driver came.
    pub(crate) fn register(&self, registered: &Path, info: &PluginInfo) -> Result<(), String> {
        let speaks = |version: &&(&str, &str, &str)| {
            let mut spoken = info.supported_versions.iter();
            spoken.any(|spoken| spoken == version.0)
        };
        let version = VERSIONS.iter().find(speaks).ok_or_else(|| {
            let spoken = info.supported_versions.join(", ");
            format!("no version is spoken here of {spoken}")
        })?;
        // Without a socket of its own, a driver serves on the one that it registered with.
        let socket = match info.endpoint.as_str() {
            "" => registered.to_owned(),
            endpoint => PathBuf::from(endpoint),
        };
        let driver = Driver {
            name: info.name.clone(),
            socket,
            prepare: version.1,
            take_back: version.2,
        };
        self.forget(registered);
        self.known.lock().push((registered.to_owned(), driver));
        Ok(())
    }

    /// A socket is gone.
    pub(crate) fn forget(&self, registered: &Path) {
        self.known.lock().retain(|(socket, _)| socket != registered);
    }

    fn get(&self, name: &str) -> Result<Driver, String> {
        let known = self.known.lock();
        let found = known.iter().rev().find(|(_, driver)| driver.name == name);
        let found = found.map(|(_, driver)| driver.clone());
        found.ok_or_else(|| format!("DRA driver {name} is not registered"))
    }

    pub(super) async fn turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().await
    }

    pub(super) async fn prepare(&self, share: &Share) -> Result<Vec<Prepared>, String> {
        let driver = self.get(&share.driver)?;
        let channel = connect(&driver.socket).await?;
        let answer = call::<Claims, Readied>(channel, driver.prepare, share.claims()).await;
        let mut answer = answer.map_err(|error| share.failed("prepare", &error))?;
        let ready = answer.claims.remove(&share.uid).unwrap_or_else(|| Ready {
            error: "the driver left it out".to_owned(),
            ..Ready::default()
        });
        if !ready.error.is_empty() {
            return Err(share.failed("prepare", &ready.error));
        }
        let prepared = ready.devices.into_iter().map(|device| Prepared {
            requests: device.request_names,
            ids: device.cdi_device_ids,
        });
        Ok(prepared.collect())
    }

    pub(super) async fn take_back(&self, share: &Share) -> Result<(), String> {
        let driver = self.get(&share.driver)?;
        let channel = connect(&driver.socket).await?;
        let answer = call::<Claims, TakenBack>(channel, driver.take_back, share.claims()).await;
        let mut answer = answer.map_err(|error| share.failed("unprepare", &error))?;
        match answer.claims.remove(&share.uid) {
            Some(taken) if taken.error.is_empty() => Ok(()),
            Some(taken) => Err(share.failed("unprepare", &taken.error)),
            None => Err(share.failed("unprepare", "the driver left it out")),
        }
    }
}

impl Share {
    fn claims(&self) -> Claims {
        let claim = Claim {
            namespace: self.namespace.clone(),
            uid: self.uid.clone(),
            name: self.name.clone(),
        };
        Claims {
            claims: vec![claim],
        }
    }

    fn failed(&self, what: &str, why: &str) -> String {
        let Self { driver, name, .. } = self;
        format!("{driver} could not {what} resource claim {name}: {why}")
    }
}
