//! Sandboxes on Docker, which has no such concept: each is a container that runs the pause program.

use futures::FutureExt as _;

use super::Docker;
use crate::images::{PAUSE_IMAGE, archive_stream, build_pause};
use crate::{Error, Image, Result, Runtime as _, SandboxSpec};

impl Docker {
    pub(super) async fn ensure_pause(&self) -> Result<()> {
        // No pod may start from a damaged image while it is being replaced.
        let _guard = self.registries.lock_of(PAUSE_IMAGE).lock_owned().await;
        if self.image(PAUSE_IMAGE).await?.is_none() {
            self.fetch_durably(PAUSE_IMAGE, || self.load_pause().boxed()).await?;
        }
        Ok(())
    }

    async fn load_pause(&self) -> Result<Image> {
        self.load(archive_stream(build_pause())).await?;
        let loaded = self.image_inner(PAUSE_IMAGE).await?;
        loaded.ok_or_else(|| {
            Error::NotFound(format!(
                "Docker reported a successful load, but does not have {PAUSE_IMAGE}"
            ))
        })
    }

    pub(super) async fn run_sandbox_inner(&self, spec: &SandboxSpec) -> Result<String> {
        if spec.user_namespace.is_some() {
            return Err(Error::Refused("Docker cannot give a pod a user namespace".into()));
        }
        self.ensure_pause().await?;
        let id = self.create(&spec.pause_container()).await?;
        self.start_sandbox(&id).await?;
        Ok(id)
    }

    async fn start_sandbox(&self, id: &str) -> Result<()> {
        let started = self.start(id).await;
        // Do not remove the sandbox after a timeout, because the engine may still be starting it.
        // On a slow machine, every sandbox would be killed as soon as it runs.
        if !matches!(started, Ok(()) | Err(Error::Unreachable(_))) {
            self.remove(id).await?;
        }
        started
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::UnixListener;

    use super::*;

    /// Starts a sandbox on an engine that answers with `status` after some seconds. Returns the
    /// result, and whether the sandbox was removed.
    async fn start_sandbox(seconds: u64, status: u16) -> (Result<()>, bool) {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("docker.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let mut was_removed = false;
        let engine = async {
            loop {
                let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
                let request = lines.next_line().await.unwrap().unwrap();
                while lines.next_line().await.unwrap().is_some_and(|it| !it.is_empty()) {}
                was_removed |= request.starts_with("DELETE");
                let is_start = request.contains("/start");
                if is_start {
                    tokio::time::pause();
                    tokio::time::sleep(Duration::from_secs(seconds)).await;
                    tokio::time::resume();
                }
                let status = if is_start { status } else { 200 };
                let body = r#"{"ApiVersion": "1.45", "message": "refused"}"#;
                let response = format!("HTTP/1.1 {status} \r\nConnection: close\r\n\r\n{body}");
                // The client may have given up.
                let _ = lines.get_mut().write_all(response.as_bytes()).await;
            }
        };
        let docker = Docker::new(socket.to_str().unwrap());
        let result = tokio::select! {
            result = docker.start_sandbox("id") => result,
            never = engine => never,
        };
        (result, was_removed)
    }

    #[tokio::test]
    async fn slow_start_succeeds() {
        let outcome = start_sandbox(200, 200).await;
        assert!(matches!(outcome, (Ok(()), false)), "{outcome:?}");
    }

    #[tokio::test]
    async fn sandbox_is_kept_if_its_start_times_out() {
        let outcome = start_sandbox(250, 200).await;
        assert!(matches!(outcome, (Err(Error::Unreachable(_)), false)), "{outcome:?}");
    }

    #[tokio::test]
    async fn sandbox_is_removed_if_its_start_is_refused() {
        let outcome = start_sandbox(0, 500).await;
        assert!(matches!(outcome, (Err(Error::Refused(_)), true)), "{outcome:?}");
    }
}
