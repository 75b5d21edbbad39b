//! Connects pods. There are three ways in:
//!
//! ```text
//!  Docker:      attach ─▶ the CNI list ─▶ connect_pod, in place of the built-in plugin
//!  containerd:  the CNI list ─▶ the built-in plugin ─▶ answer_plugin ─▶ connect_pod; then attach
//!  probes:      attach ─▶ connect_pod
//! ```
//!
//! For a pod that is connected already, `attach` repairs its link and records it.

use std::net::Ipv4Addr;
use std::path::Path;

use futures::FutureExt as _;
use serde_json::Value;

use super::cni::socket::Request;
use super::cni::{Plugins, failed, result};
use super::namespace::{self, POD_LINK, Plan, PodLinkState};
use super::{Linux, Names, bridge_filter, connect, links, loopback_resolver};
use crate::ipam::Ipam;
use crate::{Error, NodeNetwork, PodAttachment, PodNetwork as _, Result, short_hash};

impl Linux {
    fn host_link(&self, pod_uid: &str) -> String {
        let hash = short_hash(&format!("{}/{pod_uid}", self.names.hash), 11);
        format!("ktp{hash}")
    }

    fn configured(&self) -> Result<NodeNetwork> {
        self.network.lock().clone().ok_or(Error::NotConfigured)
    }

    fn plan(&self, pod_uid: &str, address: Ipv4Addr, has_ipv6_loopback: bool) -> Result<Plan> {
        let network = self.configured()?;
        let gateway = network.ipv6.as_ref().map(|ipv6| Ipam::gateway(ipv6.pod_cidr));
        Ok(Plan {
            host_link: self.host_link(pod_uid),
            address,
            gateway: Ipam::gateway(network.pod_cidr),
            ipv6: self.ipv6_address(address).zip(gateway),
            mtu: self.pod_links.mtu(),
            has_ipv6_loopback,
        })
    }

    pub(super) fn allocate_address(&self, pod_uid: &str) -> Result<Option<Ipv4Addr>> {
        let pod_cidr = self.network.lock().as_ref().ok_or(Error::NotConfigured)?.pod_cidr;
        if !self.is_built_in() {
            return self
                .plugins
                .iter()
                .try_for_each(|it| it.foreign_list().map(drop))
                .map(|()| None);
        }
        let mut ipam = self.ipam.lock();
        // Another network may have connected the pod's previous sandbox.
        if ipam.address(pod_uid).is_some_and(|address| !pod_cidr.contains(address)) {
            ipam.release(pod_uid);
        }
        let address = ipam.allocate(pod_uid)?;
        drop(ipam);
        if self.plugins.is_some()
            && let Err(error) = self.socket.link(pod_uid)
        {
            // On Docker, only a delegating plugin needs the link, and it reports its absence.
            tracing::debug!(%error, "failed to link a pod to the socket of the CNI plugin");
        }
        Ok(Some(address))
    }

    pub(super) async fn attach_pod(&self, attachment: &PodAttachment) -> Result<Ipv4Addr> {
        let address = self.attach_link(attachment).await?;
        // Few programs use 127.0.0.11, so the pod still runs if its kernel or runtime refuses the
        // setup.
        if let Some(server) = attachment.loopback_resolver
            && let Err(error) =
                loopback_resolver::ensure(&attachment.namespace(), address, server).await
        {
            tracing::warn!(
                pod = %format_args!("{}/{}", attachment.pod_namespace, attachment.pod_name),
                %error,
                "failed to set up a pod's DNS address 127.0.0.11"
            );
        }
        Ok(address)
    }

    async fn attach_link(&self, attachment: &PodAttachment) -> Result<Ipv4Addr> {
        self.configured()?;
        let uid = &attachment.pod_uid;
        let namespace = attachment.namespace();
        let plugins = if attachment.sandbox.is_empty() { None } else { self.plugins.as_deref() };
        let address = match (&attachment.connected, plugins) {
            (Some(connected), _) => connected.address,
            (None, Some(plugins)) => self.run_list(plugins, attachment).await?,
            (None, None) => {
                let address = attachment.address.ok_or(Error::NoAddress)?;
                let plan = self.plan(uid, address, !attachment.disables_ipv6)?;
                self.connect_pod(uid, &namespace, plan).await?;
                return self.open_ports(attachment).await.map(|()| address);
            }
        };
        let plan = self.plan(uid, address, !attachment.disables_ipv6)?;
        if !self.pod_links.has(uid, &namespace, address) {
            if !self.is_on_bridge(attachment, &plan).await? {
                return self.attach_foreign(attachment, address).await.map(|()| address);
            }
            self.ipam.lock().adopt(uid, address);
            self.connect_pod(uid, &namespace, plan).await?;
        }
        self.open_ports(attachment).await.map(|()| address)
    }

    /// Runs the CNI list for a runtime that does not do so itself.
    async fn run_list(&self, plugins: &Plugins, attachment: &PodAttachment) -> Result<Ipv4Addr> {
        if !self.is_built_in() {
            return plugins.add(attachment, None).await;
        }
        let uid = &attachment.pod_uid;
        let namespace = attachment.namespace();
        let plan = |address| self.plan(uid, address, !attachment.disables_ipv6);
        // Earlier releases have connected pods without a list, and left no record.
        if let Some(address) = attachment.address
            && !plugins.has_record(attachment)
            && self.has_host_link(uid).await?
            && namespace::has(&namespace, &plan(address)?).await? != PodLinkState::Missing
        {
            return Ok(address);
        }
        let built_in = async {
            let address = attachment.address.map_or_else(|| self.ipam.lock().allocate(uid), Ok)?;
            let plan = plan(address)?;
            self.connect_pod(uid, &namespace, plan.clone()).await?;
            Ok(plan)
        };
        plugins.add(attachment, Some(built_in.boxed())).await
    }

    async fn has_host_link(&self, pod_uid: &str) -> Result<bool> {
        Ok(links::index_of(&connect()?, &self.host_link(pod_uid)).await?.is_some())
    }

    /// Whether a connected pod belongs on the bridge: it has a link to the bridge, or has lost that
    /// link. Having the allocated address is no proof, because another plugin may have chosen the
    /// same address.
    async fn is_on_bridge(&self, attachment: &PodAttachment, plan: &Plan) -> Result<bool> {
        Ok(self.is_built_in()
            && (self.has_host_link(&attachment.pod_uid).await?
                || attachment.address == Some(plan.address)
                    && namespace::has(&attachment.namespace(), plan).await?
                        == PodLinkState::Missing))
    }

    /// Records a pod that another network's plugins have connected.
    async fn attach_foreign(&self, attachment: &PodAttachment, address: Ipv4Addr) -> Result<()> {
        if self.is_built_in() {
            tracing::warn!(
                pod = %format_args!("{}/{}", attachment.pod_namespace, attachment.pod_name),
                "a pod was set up by another CNI plugin, although the built-in pod network is \
                 enabled. Remove the other plugin's configuration, and delete the pod. To use \
                 the other plugin instead, add `pod-network` to the setting `disable`."
            );
        }
        self.ipam.lock().adopt(&attachment.pod_uid, address);
        // The rules depend on the pod's address, which was unknown until now.
        self.update_rules().await?;
        let handles_ports = attachment.connected.is_some()
            || self.plugins.as_ref().is_some_and(|it| it.handles_ports(attachment));
        if handles_ports { Ok(()) } else { self.open_ports(attachment).await }
    }

    async fn open_ports(&self, attachment: &PodAttachment) -> Result<()> {
        let desired = attachment.host_ports.clone();
        if desired.is_empty() || self.host_ports.lock().get(&attachment.pod_uid) == Some(&desired) {
            return Ok(());
        }
        self.host_ports.lock().insert(attachment.pod_uid.clone(), desired);
        self.update_rules().await
    }

    /// Connects a pod's network namespace to the bridge, or completes a partial link.
    async fn connect_pod(&self, pod_uid: &str, namespace: &Path, plan: Plan) -> Result<()> {
        let handle = connect()?;
        match (namespace::has(namespace, &plan).await?, plan.ipv6) {
            (PodLinkState::Missing, _) => {
                links::delete(&handle, &plan.host_link).await?;
                self.ipv4.sweeper.reclaim(plan.address).await;
                if let Some((address, _)) = plan.ipv6 {
                    self.ipv6.sweeper.reclaim(address).await;
                }
                namespace::connect(namespace, plan.clone()).await?;
            }
            // The pod was connected before the cluster became dual-stack.
            (PodLinkState::Ipv4Only, Some((address, gateway))) => {
                namespace::connect_ipv6(namespace, address, gateway).await?;
            }
            _ => {}
        }
        let Names { hash, bridge, .. } = &self.names;
        let group = bridge_filter::group(hash, self.configured()?.pod_cidr, plan.address);
        links::join_bridge(&handle, &plan.host_link, bridge, group).await?;
        self.pod_links.add(&handle, pod_uid, namespace, plan).await
    }

    /// Carries out a command of the built-in plugin.
    pub(super) async fn answer_plugin(&self, request: Request) -> Result<Option<Value>> {
        let Request { command, namespace, interface, pod_uid, version } = request;
        if interface != POD_LINK {
            return Err(failed(format!("invalid CNI_IFNAME {interface:?}: expected {POD_LINK}")));
        }
        if command == "DEL" {
            // Only remove the pod's end. The host's end has the same name for all sandboxes of a
            // pod, so it may belong to a newer sandbox. The pod keeps its address until that is
            // released.
            return namespace::disconnect(&namespace).await.map(|()| None);
        }
        if !self.is_built_in() {
            return Err(failed(
                "the built-in pod network is turned off. Remove the plugin `kontiki` from the CNI \
                 configuration list.",
            ));
        }
        let address = self.ipam.lock().address(&pod_uid).ok_or(Error::NoAddress)?;
        // The runtime sets up the loopback interface, and applies the pod's sysctls afterwards.
        let plan = self.plan(&pod_uid, address, false)?;
        let result = result::describe(&plan, &namespace, &version)?;
        if command == "ADD" {
            return self.connect_pod(&pod_uid, &namespace, plan).await.map(|()| Some(result));
        }
        match namespace::has(&namespace, &plan).await? {
            PodLinkState::Complete => Ok(None),
            _ => Err(failed(format!("{POD_LINK} is missing, or lacks an address of the pod"))),
        }
    }
}
