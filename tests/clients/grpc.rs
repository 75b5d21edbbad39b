//! Runs the examples of docs/reference/grpc.md against a live cluster.
//!
//! `scripts/test` installs the Python packages, and sets `KONTIKI_PYTHON` to the interpreter.

mod failover;

use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_tests::{LocalCluster, repo_root, run_checked};

#[path = "../../examples/grpc/rust/objects.rs"]
#[expect(dead_code, reason = "the test does not call the example's main")]
mod objects;

/// The API endpoint, and the CA and admin token files that `kontiki up` writes.
fn access(cluster: &LocalCluster) -> (String, PathBuf, PathBuf) {
    let access = kontiki_client::kubeconfig::read(&cluster.kubeconfig()).unwrap();
    let dir = cluster.layout.dir();
    let ca = dir.join("pki/api-ca.crt");
    let token = cluster.layout.admin_token();
    (access.endpoint().to_owned(), ca, token)
}

#[tokio::test]
async fn rust_example_runs() {
    let cluster = LocalCluster::up(3, 0);
    let (server, ca, token) = access(&cluster);
    let read = |path: &Path| std::fs::read_to_string(path).unwrap();
    objects::run(&server, &read(&ca), &read(&token)).await.unwrap();
}

/// Generates the Python client, and returns an interpreter that finds it.
fn python(cluster: &LocalCluster) -> Command {
    let python = std::env::var("KONTIKI_PYTHON").unwrap_or_else(|_| "python3".to_owned());
    let stubs = cluster.scratch().join("stubs");
    std::fs::create_dir(&stubs).unwrap();
    let out = |language: &str| format!("--{language}_out={}", stubs.display());
    run_checked(
        Command::new(&python)
            .args(["-m", "grpc_tools.protoc", "-I", "proto"])
            .args([out("python"), out("grpc_python")])
            .args(["proto/kontiki/api/v1/object.proto", "proto/kontiki/api/v2/object.proto"])
            .current_dir(repo_root()),
    );
    let mut command = Command::new(python);
    command.env("PYTHONPATH", &stubs).current_dir(repo_root());
    command
}

#[test]
fn python_example_runs() {
    let cluster = LocalCluster::up(3, 0);
    let (server, ca, token) = access(&cluster);
    let arguments = [Path::new(&server), &ca, &token];
    run_checked(python(&cluster).arg("examples/grpc/python/objects.py").args(arguments));
}
