//! A directory that stands in for a machine with systemd, for `kontiki install` and
//! `kontiki uninstall`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Command, Output};

use tempfile::TempDir;

use crate::{free_address, kontiki_binary, repo_root, run_checked};

/// Its services are stopped on drop, and the containers of its node removed.
pub struct FakeHost {
    root: TempDir,
}

impl Default for FakeHost {
    /// A machine on which `install.sh` has put the binary.
    fn default() -> Self {
        let root = tempfile::Builder::new().prefix("host").tempdir().unwrap();
        let host = Self { root };
        for dir in [
            "etc/systemd/system/multi-user.target.wants",
            "home",
            "run/fake",
            "run/systemd/system",
            "usr/bin",
            "usr/local/bin",
            "var/lib",
        ] {
            fs::create_dir_all(host.path(dir)).unwrap();
        }
        let fake = repo_root().join("tests/support/fake-systemd.sh");
        symlink(&fake, host.path("usr/bin/systemctl")).unwrap();
        symlink(&fake, host.path("usr/bin/journalctl")).unwrap();
        symlink(kontiki_binary(), host.path("usr/local/bin/kontiki")).unwrap();
        host
    }
}

impl FakeHost {
    pub fn path(&self, path: &str) -> PathBuf {
        self.root.path().canonicalize().unwrap().join(path)
    }

    /// Runs a command line in a shell, in which `kontiki` is the binary under test and `$ROOT` this
    /// machine's directory.
    pub fn shell(&self, line: &str) -> Output {
        let functions = r#"kontiki() { "$KONTIKI" "$@"; }; sudo() { "$@" --root "$ROOT"; }"#;
        let mut command = Command::new("bash");
        command.arg("-c").arg(format!("{functions}; {line}"));
        for name in ["KUBECONFIG", "SUDO_USER", "SUDO_UID", "SUDO_GID"] {
            command.env_remove(name);
        }
        command
            .env("KONTIKI", kontiki_binary())
            .env("ROOT", self.path(""))
            .env("HOME", self.path("home"))
            .env("XDG_CACHE_HOME", self.path("run/cache"));
        command.output().unwrap()
    }

    /// Runs a command line that must succeed, and returns its output.
    pub fn run(&self, line: &str) -> String {
        self.expect(line, true)
    }

    /// Runs a command line that must fail, and returns its output.
    pub fn fail(&self, line: &str) -> String {
        self.expect(line, false)
    }

    fn expect(&self, line: &str, is_success: bool) -> String {
        let output = self.shell(line);
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.success(), is_success, "{line}\n{text}");
        text
    }

    /// The flags with which a replica listens on free ports.
    pub fn replica_flags(name: &str) -> String {
        let api = free_address();
        let peer = free_address();
        format!("--name {name} --listen {api} --peer-listen {peer}")
    }

    /// The command that `kontiki token create` prints on this machine.
    pub fn join_command(&self, role: &str) -> String {
        let printed = self.run(&format!("kontiki token create --role {role}"));
        let command = printed.lines().find(|it| it.contains("kontiki install"));
        command.unwrap().to_owned()
    }

    pub fn systemctl(&self, args: &[&str]) -> String {
        run_checked(Command::new(self.path("usr/bin/systemctl")).args(args))
    }

    /// All files and directories, except for those that a reboot would remove.
    pub fn files(&self) -> Vec<String> {
        let found = self.run(r#"cd "$ROOT" && find . -path ./run -prune -o -print | sort"#);
        found.lines().map(str::to_owned).collect()
    }
}

impl Drop for FakeHost {
    fn drop(&mut self) {
        for role in ["agent", "gateway", "server"] {
            let mut systemctl = Command::new(self.path("usr/bin/systemctl"));
            let _ = systemctl.args(["stop", &format!("kontiki@{role}.service")]).output();
        }
        if self.path("etc/kontiki/agent.toml").exists() {
            self.shell(r#"kontiki agent --cleanup --now --config "$ROOT/etc/kontiki/agent.toml""#);
        }
    }
}
