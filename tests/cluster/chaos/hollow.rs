//! Agents of hollow nodes: sessions and pod workers are real, containers are gone with the process, as with a machine.

use std::path::Path;
use std::process::{Child, Stdio};

use super::logs::Logs;
use super::machine::with_test;

/// Nodes of one process.
const NODES: u32 = 3;

/// One process.
pub struct Hollow {
    name: String,
    logs: Logs,
    process: Child,
}

impl Hollow {
    /// Starts one of a build.
    pub fn start(name: String, program: &Path, kubeconfig: &Path, logs: Logs) -> Self {
        let process = run(&name, program, kubeconfig, &logs);
        Self {
            name,
            logs,
            process,
        }
    }

    /// Its nodes.
    pub fn nodes(&self) -> impl Iterator<Item = String> {
        (0..NODES).map(move |idx| format!("{}-{idx}", self.name))
    }

    /// Kills it and starts another one, of a build that may be another.
    pub fn replace(&mut self, program: &Path, kubeconfig: &Path) {
        self.kill();
        self.process = run(&self.name, program, kubeconfig, &self.logs);
    }

    fn kill(&mut self) {
        let _ = self.process.kill();
        self.process.wait().unwrap();
    }
}

impl Drop for Hollow {
    fn drop(&mut self) {
        self.kill();
    }
}

fn run(name: &str, program: &Path, kubeconfig: &Path, logs: &Logs) -> Child {
    let mut command = with_test(program);
    command
        .args(["agent", "--node-name", name])
        .args(["--hollow", &NODES.to_string(), "--kubeconfig"])
        .arg(kubeconfig)
        .env("XDG_CACHE_HOME", kubeconfig.with_file_name("cache"))
        .stdout(Stdio::null())
        .stderr(logs.open(name));
    command.spawn().unwrap()
}
