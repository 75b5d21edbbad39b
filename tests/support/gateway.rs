//! A `kontiki gateway` process in front of a cluster, ended with the test.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use kontiki::https::Client;
use kontiki::kubeconfig::{self, Access};
use kontiki::local::settings::loopback;
use kontiki::pki::Pair;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::{Kubectl, LocalCluster, eventually, free_address, kontiki_binary};

/// A gateway of a cluster.
pub struct Gateway {
    folder: PathBuf,
    address: String,
    process: Child,
}

impl Gateway {
    /// Joins a gateway with a token and starts it on a free port, before all replicas of the cluster.
    pub async fn join(cluster: &LocalCluster) -> Self {
        let token = cluster.kontiki(&["token", "create", "--role", "gateway", "--json"]);
        let token: serde_json::Value = serde_json::from_slice(&token.stdout).unwrap();
        let address = free_address();
        let (_, port) = address.rsplit_once(':').unwrap();
        let name = format!("gateway-{port}");
        let folder = cluster.scratch().join(&name);
        std::fs::create_dir(&folder).unwrap();
        let settings = cluster.settings();
        let servers: Vec<String> = settings
            .server_ports
            .iter()
            .map(|(api, _)| loopback(*api).to_string())
            .collect();
        let mut command = Command::new(kontiki_binary());
        command
            .args(["gateway", "--name", &name, "--log", "info"])
            .args(["--listen", &address])
            .args(["--join", &servers[0]])
            .args(["--token", token["token"].as_str().unwrap()])
            .arg("--data-dir")
            .arg(&folder)
            .envs(cluster.environment.iter().cloned());
        for server in &servers {
            command.args(["--server", server]);
        }
        let log = std::fs::File::create(folder.join("log")).unwrap();
        let process = command
            .stdout(Stdio::from(log.try_clone().unwrap()))
            .stderr(Stdio::from(log))
            .spawn()
            .unwrap();
        let mut gateway = Self {
            folder,
            address,
            process,
        };
        gateway.write_kubeconfig(&cluster.kubeconfig());
        let client = gateway.client();
        eventually("the gateway is ready", || async {
            let answer = client.get("/readyz").await.ok()?;
            (answer.code == 200).then_some(())
        })
        .await;
        assert!(gateway.process.try_wait().unwrap().is_none());
        gateway
    }

    fn write_kubeconfig(&self, of_cluster: &Path) {
        let access = kubeconfig::read(of_cluster).unwrap();
        let server = format!("https://{}", self.address);
        let identity = access.identity.unwrap();
        kubeconfig::write(&self.kubeconfig(), &server, &access.ca_pem, &identity).unwrap();
    }

    /// The administrator's kubeconfig, at this gateway.
    pub fn kubeconfig(&self) -> PathBuf {
        self.folder.join("kubeconfig")
    }

    /// kubectl through it.
    pub fn kubectl(&self) -> Kubectl {
        Kubectl::new(self.kubeconfig())
    }

    /// A client of it.
    pub fn client(&self) -> Client {
        Client::new(self.access()).unwrap()
    }

    /// Where it is, and the administrator's identity.
    pub fn access(&self) -> Access {
        kubeconfig::read(&self.kubeconfig()).unwrap()
    }

    /// Sends a signal to its process.
    pub fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.process.id().cast_signed()), signal).unwrap();
    }

    /// Its own certificate.
    pub fn identity(&self) -> Pair {
        let pair = Pair::load(&self.folder.join("pki"), "gateway").unwrap();
        pair.unwrap()
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.folder.join("log")).unwrap_or_default();
            eprintln!("--- log of the gateway\n{log}");
        }
    }
}
