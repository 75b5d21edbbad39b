//! A `kontiki gateway` process in front of a cluster.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use kontiki_client::config::ClientConfig;
use kontiki_client::https::Client;
use kontiki_client::kubeconfig;
use kontiki_local::settings::loopback;
use kontiki_pki::CertKeyPair;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::{Kubectl, LocalCluster, free_address, kontiki_binary, wait_for_readyz};

/// A running gateway, which is killed on drop.
pub struct Gateway {
    dir: PathBuf,
    address: String,
    process: Child,
}

impl Gateway {
    /// Joins a gateway that knows all replicas of the cluster, and waits until it is ready on a
    /// free port.
    pub async fn join(cluster: &LocalCluster) -> Self {
        let address = free_address();
        let (_, port) = address.rsplit_once(':').unwrap();
        let name = format!("gateway-{port}");
        let dir = cluster.scratch().join(&name);
        std::fs::create_dir(&dir).unwrap();
        let settings = cluster.settings();
        let servers: Vec<String> =
            settings.server_ports.iter().map(|(api, _)| loopback(*api).to_string()).collect();
        let mut command = Command::new(kontiki_binary());
        command
            .args(["gateway", "--name", &name, "--log", "info"])
            .args(["--listen", &address])
            .args(["--join", &servers[0]])
            .args(["--token", &cluster.join_token("gateway")])
            .arg("--data-dir")
            .arg(&dir)
            .envs(cluster.environment.iter().cloned());
        for server in &servers {
            command.args(["--server", server]);
        }
        let log = std::fs::File::create(dir.join("log")).unwrap();
        let process = command
            .stdout(Stdio::from(log.try_clone().unwrap()))
            .stderr(Stdio::from(log))
            .spawn()
            .unwrap();
        let mut gateway = Self { dir, address, process };
        gateway.write_kubeconfig(&cluster.kubeconfig());
        wait_for_readyz(&gateway.client()).await;
        assert!(gateway.process.try_wait().unwrap().is_none());
        gateway
    }

    fn write_kubeconfig(&self, cluster_kubeconfig: &Path) {
        let access = kubeconfig::read(cluster_kubeconfig).unwrap();
        let server = format!("https://{}", self.address);
        let identity = access.identity.unwrap();
        kubeconfig::write(&self.kubeconfig(), &server, &access.ca_pem, &identity).unwrap();
    }

    /// The administrator's kubeconfig, pointing at this gateway.
    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.join("kubeconfig")
    }

    pub fn kubectl(&self) -> Kubectl {
        Kubectl::new(self.kubeconfig())
    }

    pub fn client(&self) -> Client {
        Client::new(self.access()).unwrap()
    }

    /// The gateway's address with the administrator's credentials.
    pub fn access(&self) -> ClientConfig {
        kubeconfig::read(&self.kubeconfig()).unwrap()
    }

    pub fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.process.id().cast_signed()), signal).unwrap();
    }

    /// The gateway's own certificate and key.
    pub fn identity(&self) -> CertKeyPair {
        let pair = CertKeyPair::load(&self.dir.join("pki"), "gateway").unwrap();
        pair.unwrap()
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.dir.join("log")).unwrap_or_default();
            eprintln!("--- log of the gateway\n{log}");
        }
    }
}
