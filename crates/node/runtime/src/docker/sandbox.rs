//! Sandboxes on Docker, which has no such concept: each is a container that runs the pause program.

use super::Docker;
use crate::sandbox::ensure_pause_image;
use crate::{Error, Result, Runtime as _, SandboxSpec};

impl Docker {
    pub(super) async fn run_sandbox_inner(&self, spec: &SandboxSpec) -> Result<String> {
        if spec.user_namespace.is_some() {
            return Err(Error::Refused("Docker cannot give a pod a user namespace".into()));
        }
        ensure_pause_image(self).await?;
        let id = self.create(&spec.pause_container()).await?;
        if let Err(error) = self.start(&id).await {
            self.remove(&id).await?;
            return Err(error);
        }
        Ok(id)
    }
}
