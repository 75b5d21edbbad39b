//! Simulates the machine of a hollow node, which is a fake node for scale tests. Every operation
//! succeeds at once without touching a file or a socket, because thousands of hollow nodes share
//! one process.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Container, FileKeySelector, HTTPGetAction, Pod, Probe};
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::pod::downward_api::PodAddresses;
use kontiki_agent_core::pod::options::ParsedOptions;
use kontiki_agent_devices as devices;
use kontiki_agent_devices::plugins::ContainerDevices;
use kontiki_agent_images::ImageError;
use kontiki_agent_probes::prober::{Outcome, Prober};
use kontiki_agent_probes::{ProbeKind, ProbeTarget};
use kontiki_agent_stats::disks::VolumeUsage;
use kontiki_agent_volumes::{VolumeError, local_path};
use kontiki_runtime::{ContainerSpec, Error as RuntimeError, Fill, Image, Mount};
use serde_json::{Value, json};
use tonic::Status;

use crate::containers;
use crate::containers::env::file::EnvFiles;
use crate::containers::files::ContainerFiles;
use crate::machine::Machine;
use crate::pods::worker::environment::{CgroupPattern, PodEnvironment};

pub struct Simulated;

fn done<'a, T: Send + 'a>(value: T) -> BoxFuture<'a, T> {
    Box::pin(std::future::ready(value))
}

impl Machine for Simulated {
    fn pressure(&self) -> (bool, bool) {
        (false, false)
    }

    fn is_shutting_down(&self) -> BoxFuture<'_, bool> {
        done(false)
    }

    fn volumes_in_use(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    fn volume_usage(&self) -> BoxFuture<'_, kontiki_runtime::Result<Vec<VolumeUsage>>> {
        done(Ok(Vec::new()))
    }

    /// Returns null for the list of directories. An empty list would mean that the node has lost
    /// the directories of its volumes.
    fn local_volumes<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Value>> {
        done(Ok(json!({"directories": null})))
    }

    fn call_local_path<'a>(
        &'a self,
        method: &'a str,
        request: Value,
    ) -> BoxFuture<'a, Result<Value, Status>> {
        done(local_path::simulate_call(method, &request))
    }
}

impl Prober for Simulated {
    fn probe<'a>(&'a self, _: &'a ProbeTarget, _: &'a Probe) -> BoxFuture<'a, Outcome> {
        done(Ok(None))
    }

    fn call_hook<'a>(
        &'a self,
        _: &'a Container,
        _: &'a str,
        _: &'a HTTPGetAction,
    ) -> BoxFuture<'a, Result<(), kontiki_agent_probes::Error>> {
        done(Ok(()))
    }

    fn count_result(&self, _: &ProbeTarget, _: ProbeKind, _: &Outcome, _: Duration) {}

    fn forget_removed_pods(&self, _: &ObjectCache) {}
}

impl ContainerFiles for Simulated {
    fn env_value(
        &self,
        _: &mut EnvFiles,
        _: &Pod,
        _: &FileKeySelector,
    ) -> Result<Option<String>, containers::Error> {
        Ok(None)
    }

    fn devices(&self, _: &Pod, _: &Container) -> (ContainerDevices, Vec<String>) {
        Default::default()
    }

    fn add_mounts(
        &self,
        _: &mut ContainerSpec,
        _: &Pod,
        _: &Container,
        _: u32,
        _: &BTreeMap<String, String>,
        _: bool,
    ) -> Result<BTreeSet<String>, containers::Error> {
        Ok(BTreeSet::new())
    }

    fn volumes_to_populate(
        &self,
        _: &Pod,
        _: &ParsedOptions,
        _: &Container,
        _: &Image,
    ) -> Vec<Fill> {
        Vec::new()
    }
}

impl PodEnvironment for Simulated {
    fn write_etc(&self, _: &Pod, _: &ParsedOptions, _: &PodAddresses, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn configure_interfaces(&self, _: &Pod, _: u32) -> io::Result<()> {
        Ok(())
    }

    fn prepare_devices<'a>(&'a self, _: &'a Pod) -> BoxFuture<'a, Result<(), devices::Error>> {
        done(Ok(()))
    }

    fn mount_nfs_volumes<'a>(
        &'a self,
        _: &'a Pod,
    ) -> Option<BoxFuture<'a, Result<(), VolumeError>>> {
        None
    }

    fn mount_image_volumes<'a>(
        &'a self,
        _: &'a Pod,
        _: &'a Container,
    ) -> Option<BoxFuture<'a, Result<(), ImageError>>> {
        None
    }

    fn fetch_volumes<'a>(&'a self, _: &'a Pod) -> BoxFuture<'a, Result<bool, VolumeError>> {
        done(Ok(false))
    }

    fn write_volumes<'a>(
        &'a self,
        _: &'a Pod,
        _: &'a PodAddresses,
        _: &'a ParsedOptions,
    ) -> BoxFuture<'a, Result<(), VolumeError>> {
        done(Ok(()))
    }

    fn apply_fs_group<'a>(&'a self, _: &'a Pod) -> BoxFuture<'a, Result<(), VolumeError>> {
        done(Ok(()))
    }

    fn prepare_container<'a>(
        &'a self,
        _: &'a Pod,
        _: &'a str,
        _: &'a mut [Mount],
    ) -> BoxFuture<'a, Result<(), RuntimeError>> {
        done(Ok(()))
    }

    fn kill_processes(&self, _: CgroupPattern) -> BoxFuture<'_, io::Result<bool>> {
        done(Ok(false))
    }

    fn termination_message(&self, _: &Pod, _: &str, _: u32, _: usize) -> Option<Vec<u8>> {
        None
    }

    fn unprepare_devices<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<(), devices::Error>> {
        done(Ok(()))
    }

    fn unpublish_volumes<'a>(
        &'a self,
        _: &'a str,
    ) -> BoxFuture<'a, Result<(), kontiki_agent_volumes::Error>> {
        done(Ok(()))
    }

    fn release_user_namespace(&self, _: &str) {}

    fn remove_volumes(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn remove_pod(&self, _: &str) {}

    fn pods_of_drivers(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    fn sweep(&self, _: &dyn Fn(&str) -> bool) {}

    fn remove_all(&self) -> anyhow::Result<()> {
        Ok(())
    }
}
