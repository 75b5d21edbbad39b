//! Agents with hollow nodes. Sessions and pod workers are real; containers are simulated, and are
//! lost with the process.

use std::path::Path;
use std::process::{Child, Stdio};

use super::logs::Logs;
use super::machine::child_command;

/// Hollow nodes per agent process.
const NODES: u32 = 3;

/// One agent process.
pub struct HollowAgent {
    name: String,
    logs: Logs,
    process: Child,
}

impl HollowAgent {
    pub fn start(name: String, program: &Path, kubeconfig: &Path, logs: Logs) -> Self {
        let process = run(&name, program, kubeconfig, &logs);
        Self { name, logs, process }
    }

    pub fn nodes(&self) -> impl Iterator<Item = String> {
        (0..NODES).map(move |idx| format!("{}-{idx}", self.name))
    }

    /// Kills the process and starts `program`, which may be another build.
    pub fn replace(&mut self, program: &Path, kubeconfig: &Path) {
        self.kill();
        self.process = run(&self.name, program, kubeconfig, &self.logs);
    }

    fn kill(&mut self) {
        let _ = self.process.kill();
        self.process.wait().unwrap();
    }
}

impl Drop for HollowAgent {
    fn drop(&mut self) {
        self.kill();
    }
}

fn run(name: &str, program: &Path, kubeconfig: &Path, logs: &Logs) -> Child {
    let mut command = child_command(program);
    command
        .args(["agent", "--node-name", name])
        .args(["--hollow", &NODES.to_string(), "--kubeconfig"])
        .arg(kubeconfig)
        .env("XDG_CACHE_HOME", kubeconfig.with_file_name("cache"))
        .stdout(Stdio::null())
        .stderr(logs.open(name));
    command.spawn().unwrap()
}
