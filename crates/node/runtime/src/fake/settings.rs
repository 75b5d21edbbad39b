//! Methods by which a test injects faults into the fake runtime, and chooses its features.

use std::time::Duration;

use super::Fake;
use crate::Capabilities;
use crate::types::ContainerUser;

impl Fake {
    pub fn set_ignores_sigterm(&self, ignores: bool) {
        self.0.state.lock().ignores_sigterm = ignores;
    }

    pub fn set_unreachable(&self, unreachable: bool) {
        self.0.state.lock().unreachable = unreachable;
    }

    /// Delays the responses to calls. This imitates an engine that is not running while systemd
    /// keeps its socket open.
    pub fn set_stalled(&self, is_stalled: bool) {
        self.0.state.lock().is_stalled = is_stalled;
    }

    pub fn set_pulls_hang(&self, hang: bool) {
        self.0.state.lock().pulls_hang = hang;
    }

    pub fn set_pulls_fail(&self, fail: bool) {
        self.0.state.lock().pulls_fail = fail;
    }

    pub fn set_starts_fail(&self, fail: bool) {
        self.0.state.lock().starts_fail = fail;
    }

    pub fn set_start_delay(&self, delay: Duration) {
        self.0.state.lock().start_delay = Some(delay);
    }

    pub fn set_recursive_read_only(&self, runtimes: &[&str]) {
        let runtimes = runtimes.iter().map(|name| (*name).to_owned());
        self.0.state.lock().recursive_read_only = runtimes.collect();
    }

    /// Sets the OCI runtimes that support user namespaces.
    pub fn set_user_namespaces(&self, runtimes: &[&str]) {
        let runtimes = runtimes.iter().map(|name| (*name).to_owned());
        self.0.state.lock().user_namespaces = runtimes.collect();
    }

    /// Sets whether `supplementalGroupsPolicy: Strict` is reported as supported.
    pub fn set_strict_groups(&self, is_supported: bool) {
        self.0.state.lock().strict_groups = is_supported;
    }

    /// Sets the user that is reported for containers that are created from now on.
    pub fn set_user(&self, user: ContainerUser) {
        self.0.state.lock().user = Some(user);
    }

    pub fn set_capabilities(&self, capabilities: Capabilities) {
        self.0.state.lock().capabilities = capabilities;
    }

    pub fn set_exec_code(&self, code: i32) {
        self.0.state.lock().exec_code = code;
    }

    pub fn set_download_slots(&self, slots: usize) {
        self.0.state.lock().download_slots = Some(slots);
    }
}
