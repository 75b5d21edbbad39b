//! The checks of the processes of a `kontiki up` cluster.

use std::path::Path;

use anyhow::{Result, ensure};
use kontiki_client::kubeconfig::{self, KubeconfigArgs};
use kontiki_local::layout::Layout;
use kontiki_local::process::Process;
use kontiki_local::settings::Settings;
use kontiki_local::{clusters, kubeconfigs};

use super::report::Report;

const CHECK: &str = "processes";

/// The cluster that `--data-dir` names.
pub fn cluster_in_dir(dir: &Path) -> Result<Layout> {
    let layout = Layout::new(dir);
    let dir = dir.display();
    ensure!(
        layout.has_cluster()?,
        "there is no cluster in {dir}. `kontiki list` shows the local clusters."
    );
    Ok(layout)
}

/// Returns the local cluster that the kubeconfig points to, if any. Only the address is compared,
/// so that a cluster is still checked if the kubeconfig has an outdated CA.
pub fn selected_cluster(args: &KubeconfigArgs) -> Option<Layout> {
    let server = args.server().ok()?;
    kubeconfigs::candidate_clusters(args)
        .into_iter()
        .filter(|layout| settings(layout).is_some())
        .find(|layout| kubeconfig::read(&layout.kubeconfig()).is_ok_and(|it| it.server == server))
}

pub fn settings(layout: &Layout) -> Option<Settings> {
    kontiki_config::load(&layout.settings()).ok()
}

/// Reports processes that have stopped or need a restart. Returns whether any process runs.
pub fn check(report: &mut Report, layout: &Layout) -> bool {
    let flag = clusters::flag(layout);
    let dir = layout.dir().display();
    let start = format!("kontiki start{flag}");
    let processes = Process::all(layout);
    if processes.iter().all(|it| it.pid().is_none()) {
        report.error(CHECK, format!("the cluster in {dir} is stopped"), start);
        return false;
    }
    let failures: Vec<_> = processes.iter().filter_map(|it| it.check_running().err()).collect();
    for failure in &failures {
        report.error(CHECK, format!("{failure:#}"), format!("`{start}` starts the process again"));
    }
    let remedy = format!("run `kontiki stop{flag}`, which keeps the data, and `{start}`");
    if processes.iter().any(Process::runs_other_binary) {
        report.warn(CHECK, "some processes run another build of Kontiki", remedy);
    } else if processes.iter().any(Process::has_outdated_config) {
        report.warn(
            CHECK,
            "some processes run with a config that has changed since they started",
            remedy,
        );
    } else if failures.is_empty() {
        report.ok(CHECK, format!("{} running, in {dir}", processes.len()));
    }
    true
}
