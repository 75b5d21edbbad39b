//! The fake's sandboxes. Each is a pause container, and has a network if the fake's capabilities
//! say that it connects sandboxes.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use super::{Fake, State};
use crate::{EventKind, Namespace, Result, Runtime as _, SandboxNetwork, SandboxSpec};

/// Addresses are counted up from this one.
const SUBNET: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 1);

#[derive(Default)]
pub(super) struct Sandboxes {
    specs: BTreeMap<String, SandboxSpec>,
    /// As under CRI, a network outlives the sandbox's process, until `stop_sandbox` is called.
    networks: BTreeMap<String, SandboxNetwork>,
    n_connected: u32,
}

impl Sandboxes {
    pub(super) fn network(&self, id: &str) -> Option<SandboxNetwork> {
        self.networks.get(id).cloned()
    }

    /// Keeps the network, so that tests notice a sandbox that was removed without being stopped.
    pub(super) fn remove(&mut self, id: &str) {
        self.specs.remove(id);
    }

    fn connect(&mut self, id: &str) {
        self.n_connected += 1;
        let address = Ipv4Addr::from_bits(SUBNET.to_bits() + self.n_connected);
        let namespace = format!("/var/run/netns/fake-{}", self.n_connected).into();
        let network = SandboxNetwork { namespace, addresses: vec![address.into()] };
        self.networks.insert(id.to_owned(), network);
    }
}

impl Fake {
    pub fn sandbox_spec(&self, name_prefix: &str) -> Option<SandboxSpec> {
        let state = self.0.state.lock();
        state.sandboxes.specs.values().find(|it| it.name.starts_with(name_prefix)).cloned()
    }

    /// The ids of the sandboxes that the fake has connected, and that have not been stopped.
    pub fn connected_sandboxes(&self) -> Vec<String> {
        self.0.state.lock().sandboxes.networks.keys().cloned().collect()
    }

    /// Removes the containers of a sandbox, if the fake's capabilities say that they go with it.
    pub(super) fn remove_containers_of(&self, state: &mut State, sandbox: &str) {
        if !state.capabilities.removes_containers_with_sandbox {
            return;
        }
        for (id, _) in state.specs.extract_if(.., |_, spec| spec.sandbox == sandbox) {
            if let Some(container) = state.containers.remove(&id) {
                self.emit_event(&container, EventKind::Removed);
            }
        }
    }

    pub(super) async fn run_sandbox_inner(&self, spec: &SandboxSpec) -> Result<String> {
        let id = self.create_now(&spec.pause_container())?;
        if let Err(error) = self.start(&id).await {
            self.remove(&id).await?;
            return Err(error);
        }
        let connects = self.capabilities().connects_sandboxes && spec.network != Namespace::Host;
        let mut state = self.0.state.lock();
        state.sandboxes.specs.insert(id.clone(), spec.clone());
        if connects {
            state.sandboxes.connect(&id);
        }
        Ok(id)
    }

    pub(super) async fn stop_sandbox_inner(&self, id: &str) -> Result<()> {
        let is_running = self
            .with(|state| Ok(state.containers.get(id).is_some_and(|it| it.state.is_running())))?;
        if is_running {
            self.kill(id, "SIGKILL").await?;
        }
        self.0.state.lock().sandboxes.networks.remove(id);
        Ok(())
    }
}
