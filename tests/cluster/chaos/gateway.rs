//! A gateway on a machine of its own.

use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use super::logs::Logs;
use super::machine::{Machine, NETWORK};
use super::replicas::Replicas;
use super::switch::{API, GATEWAY_SLOT};

const NAME: &str = "gateway";

pub struct Gateway {
    /// The command that `kontiki token create` has printed.
    pub join: Vec<String>,
    dir: PathBuf,
    logs: Logs,
    machine: Machine,
    process: Option<Child>,
}

impl Gateway {
    /// Starts `program` as a gateway and joins it to the cluster.
    pub async fn start(replicas: &Replicas, program: &Path) -> Self {
        let dir = replicas.dir().join(NAME);
        std::fs::create_dir(&dir).unwrap();
        let mut gateway = Self {
            join: replicas.join_command(NAME, &dir).await,
            dir,
            logs: replicas.logs.clone(),
            machine: Machine::boot(&NETWORK, &replicas.switch, GATEWAY_SLOT),
            process: None,
        };
        gateway.replace(program);
        gateway
    }

    pub fn endpoint(&self) -> String {
        format!("{}:{API}", self.machine.ip)
    }

    /// Kills the process, if it runs, and starts `program`.
    pub fn replace(&mut self, program: &Path) {
        self.kill();
        let mut command = self.machine.command(program);
        command
            .args(&self.join)
            .args(["--name", NAME, "--host", &self.machine.ip.to_string()])
            .arg("--data-dir")
            .arg(self.dir.join("data"))
            .stdout(Stdio::null())
            .stderr(self.logs.open(NAME));
        self.process = Some(command.spawn().unwrap());
    }

    fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            process.wait().unwrap();
        }
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.kill();
    }
}
