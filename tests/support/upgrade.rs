//! A new binary for `kontiki upgrade`, and a way to make it fail.

use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::{Command, Output};

use tempfile::TempDir;

use crate::{LocalCluster, kontiki_binary, repo_root, run_checked};

/// The binary under test with another hash.
pub struct NewBinary(TempDir);

impl NewBinary {
    pub fn create() -> Self {
        let new = Self(tempfile::tempdir().unwrap());
        run_checked(Command::new("strip").arg("-o").arg(new.path()).arg(kontiki_binary()));
        let file = std::fs::File::options().append(true).open(new.path());
        file.unwrap().write_all(b"new").unwrap();
        let mut compiler = Command::new("cc");
        compiler.args(["-Wall", "-Werror", "-shared", "-fPIC", "-o"]);
        run_checked(
            compiler.arg(new.file("sabotage.so")).arg(repo_root().join("tests/support/sabotage.c")),
        );
        new
    }

    fn file(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    pub fn path(&self) -> String {
        self.file("kontiki")
    }

    /// Starts a cluster in which [`sabotage`](Self::sabotage) works.
    pub fn cluster(&self, servers: u32, nodes: u32) -> LocalCluster {
        let environment =
            vec![("LD_PRELOAD", self.file("sabotage.so")), ("SABOTAGE_FILE", self.file("fault"))];
        LocalCluster::up_with(servers, nodes, environment, &[])
    }

    /// Sets the fault from now on, as `sabotage.c` describes it; empty for none.
    pub fn sabotage(&self, fault: &str) {
        std::fs::write(self.file("fault"), fault).unwrap();
    }

    /// `kontiki upgrade` to this binary, without waiting longer than necessary.
    pub fn command(&self, cluster: &LocalCluster, flags: &[&str]) -> Command {
        let mut command = Command::new(kontiki_binary());
        command.args(["upgrade", &self.path()]).args(flags);
        if !flags.contains(&"--settle") {
            command.args(["--settle", "0"]);
        }
        command.env("KUBECONFIG", cluster.kubeconfig()).current_dir(cluster.scratch());
        command
    }

    /// Runs an upgrade that must succeed, and returns its output.
    pub fn upgrade(&self, cluster: &LocalCluster, flags: &[&str]) -> String {
        self.run(cluster, flags, true)
    }

    /// The same for one that must fail.
    pub fn fail_to_upgrade(&self, cluster: &LocalCluster, flags: &[&str]) -> String {
        self.run(cluster, flags, false)
    }

    fn run(&self, cluster: &LocalCluster, flags: &[&str], succeeds: bool) -> String {
        let Output { status, stdout, stderr } = self.command(cluster, flags).output().unwrap();
        let text = String::from_utf8([stdout, stderr].concat()).unwrap();
        assert_eq!(status.success(), succeeds, "{text}");
        text
    }

    /// Whether a process of a local cluster runs this binary.
    pub fn runs_as(&self, cluster: &LocalCluster, name: &str) -> bool {
        let running =
            cluster.process(name).pid().map(|pid| PathBuf::from(format!("/proc/{pid}/exe")));
        let size = |path: PathBuf| path.metadata().ok().map(|it| it.size());
        running.and_then(size) == size(self.path().into())
    }
}
