//! Runs `python_client.py`, which uses the Python `kubernetes` package, against a live cluster.
//!
//! `scripts/test` installs the package, and sets `KONTIKI_PYTHON` to the interpreter.

use std::process::Command;

use kontiki_tests::{LocalCluster, run_checked};

const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/python_client.py");

#[test]
fn python_client_works() {
    let python = std::env::var("KONTIKI_PYTHON").unwrap_or_else(|_| "python3".to_owned());
    let cluster = LocalCluster::up(3, 0);
    run_checked(Command::new(python).arg(PROGRAM).arg(cluster.kubeconfig()));
}
