//! Tests that replace containerd and runc with shell scripts, and the machine's directories with a
//! temporary directory.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::UnixListener;
use std::time::Duration;

use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::archive::{MAGIC, MANIFEST, sha256};
use crate::process::Process;

/// A fake containerd that runs until it is killed or the test's directory is removed. The test
/// itself listens on the socket.
const IDLE: &str = r#"while [ -e "$0" ]; do sleep 0.05; done"#;
const RUNTIME: &str = "io.containerd.cri.v1.runtime";

struct Machine(TempDir);

impl Machine {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn put(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        path
    }

    fn node(&self, name: &str) -> Containerd {
        // Only `sleep`, because the real `PATH` may have containerd and other runtimes.
        fs::create_dir_all(self.path("bin")).unwrap();
        let sleep = Host::detect().find_program("sleep").unwrap();
        paths::link(&self.path("bin/sleep"), &sleep).unwrap();
        let host = Host {
            run_dir: self.path("run"),
            search_path: vec![self.path("bin")],
            has_systemd: false,
            has_apparmor: false,
            can_lower_oom_score: true,
        };
        Containerd { paths: Paths::create(&self.path(name), &host.run_dir).unwrap(), host }
    }

    fn settings(&self) -> Settings {
        Settings {
            pause_image: "pause".into(),
            base_runtime_spec: "{}".into(),
            registry_dir: self.path("hosts"),
            cni_config_dir: self.path("net.d"),
            cni_bin_dir: self.path("cni"),
            drop_in_dir: self.path("drop-ins"),
            uses_systemd_cgroups: None,
            prefers_standard_paths: true,
        }
    }

    fn archive(&self, version: &str, script: &str) -> Archive {
        Archive::in_file(&self.put(version, archive(version, script))).unwrap()
    }

    fn daemon(&self, node: &Containerd, version: &str) -> Daemon {
        node.prepare(Some(&self.archive(version, IDLE)), &self.settings()).unwrap()
    }
}

fn archive(version: &str, script: &str) -> Vec<u8> {
    let placeholder = "x".repeat(300);
    let containerd = format!("#!/bin/sh\n[ \"$1\" != --version ] || exit 0\n{script}\n");
    // The shell refuses a file with NUL bytes near its start.
    let runc = format!("#!/bin/sh\n# {}\nexit 0\n{placeholder}", "-".repeat(200));
    let hash = |text: &str| sha256(text.as_bytes()).unwrap();
    let manifest = json!({
        "components": [{"name": "containerd", "version": version, "license": "", "package": "", "sha256": ""}],
        "files": {"bin/containerd": hash(&containerd), "bin/runc": hash(&runc)},
        "libraryPathPlaceholder": placeholder,
    });
    let mut tar = tar::Builder::new(Vec::new());
    for (name, text) in
        [(MANIFEST, manifest.to_string()), ("bin/containerd", containerd), ("bin/runc", runc)]
    {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o755);
        tar.append_data(&mut header, name, text.as_bytes()).unwrap();
    }
    zstd::encode_all(&tar.into_inner().unwrap()[..], 1).unwrap()
}

fn binary_with(archive: &[u8]) -> Vec<u8> {
    let trailer = format!("{}{:016x}{MAGIC}", sha256(archive).unwrap(), archive.len());
    [b"program", archive, trailer.as_bytes()].concat()
}

/// A fake CRI client. Special keys in containerd's config make its checks fail.
struct Probe<'a>(&'a Containerd);

impl Probe<'_> {
    fn fail_on(&self, key: &str) -> std::io::Result<()> {
        if fs::read_to_string(self.0.paths.config())?.contains(key) {
            return Err(std::io::Error::other(key));
        }
        Ok(())
    }
}

impl Client for Probe<'_> {
    type Error = std::io::Error;

    async fn ping(&self) -> std::io::Result<()> {
        self.0.socket().metadata()?;
        self.fail_on("breaks_start")
    }

    async fn check_sandbox(&self) -> std::io::Result<()> {
        eventually(|| is_running(self.0, pid(self.0))).await;
        self.fail_on("breaks_sandboxes")
    }
}

fn listen(node: &Containerd) -> UnixListener {
    node.paths.create_run().unwrap();
    UnixListener::bind(node.socket()).unwrap()
}

fn pid(node: &Containerd) -> i32 {
    fs::read_to_string(node.paths.pid()).unwrap().parse().unwrap()
}

fn is_running(node: &Containerd, pid: i32) -> bool {
    Process::with_flag(pid, "--config", &node.paths.config()).is_some()
}

async fn eventually(mut condition: impl FnMut() -> bool) {
    while !condition() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Starts the daemon, and waits for the script to run. The test serves the socket, so the socket
/// can answer before the script has started.
async fn start(node: &Containerd, daemon: &mut Daemon) -> i32 {
    daemon.start(&Probe(node)).await.unwrap();
    eventually(|| is_running(node, pid(node))).await;
    pid(node)
}

#[test]
fn appended_archive_is_found_and_unpacked_once() {
    let machine = Machine::new();
    for plain in [&b""[..], &[0; 4096]] {
        assert!(Archive::appended_to(&machine.put("plain", plain)).unwrap().is_none());
    }
    let binary = machine.put("kontiki", binary_with(&archive("1", IDLE)));
    let found = Archive::appended_to(&binary).unwrap().unwrap();
    assert_eq!(found.manifest().unwrap().to_string(), "containerd 1");
    let node = machine.node("node");
    let directory = programs::unpack(&node.paths, &found).unwrap();
    let runc = fs::read_to_string(directory.join(programs::RUNC)).unwrap();
    assert!(runc.contains(&format!("\n{}/lib\0", directory.display())), "{runc:?}");
    fs::remove_file(binary).unwrap();
    assert_eq!(programs::unpack(&node.paths, &found).unwrap(), directory);
}

#[test]
fn damaged_archives_are_refused_and_leave_nothing() {
    let machine = Machine::new();
    let node = machine.node("node");
    let good = archive("1", IDLE);
    let mut flipped = binary_with(&good);
    flipped[20] ^= 1;
    let too_long = format!("{}{}{MAGIC}", "0".repeat(64), "f".repeat(16)).into_bytes();
    let unpack = |archive: Archive| programs::unpack(&node.paths, &archive);
    for result in [
        unpack(Archive::appended_to(&machine.put("flipped", flipped)).unwrap().unwrap()),
        unpack(Archive::in_file(&machine.put("cut", &good[..good.len() / 2])).unwrap()),
        unpack(Archive::in_file(&machine.put("empty", "")).unwrap()),
        Archive::appended_to(&machine.put("long", too_long)).map(|_| PathBuf::new()),
    ] {
        assert!(matches!(result, Err(Error::DamagedArchive { .. })), "{result:?}");
    }
    assert!(paths::list(&node.paths.programs()).is_empty());
}

#[test]
fn moved_data_directory_gets_a_runc_with_its_new_path() {
    let machine = Machine::new();
    let archive = machine.archive("1", IDLE);
    programs::unpack(&machine.node("old").paths, &archive).unwrap();
    fs::rename(machine.path("old"), machine.path("new")).unwrap();
    let directory = programs::unpack(&machine.node("new").paths, &archive).unwrap();
    assert!(fs::read_to_string(directory.join(programs::RUNC)).unwrap().contains("/new/"));
    let error = programs::unpack(&machine.node("a:b").paths, &archive).unwrap_err();
    assert!(matches!(error, Error::LibraryPath { .. }), "{error}");
}

#[test]
fn nodes_have_their_own_short_sockets() {
    let machine = Machine::new();
    let long = "d".repeat(200);
    let a = machine.node("a");
    let b = machine.node(&long);
    assert_ne!(a.socket(), b.socket());
    assert_eq!(machine.node(&long).socket(), b.socket());
    drop(listen(&b));
    machine.put("a/containerd/id", "../../../../etc/");
    assert!(Paths::find(&machine.path("a"), &machine.path("run")).is_err());
}

#[test]
fn directory_with_other_files_is_not_taken_over() {
    let machine = Machine::new();
    machine.put("srv/containerd/meta.db", "");
    let error = Paths::create(&machine.path("srv"), &machine.path("run")).unwrap_err();
    assert!(error.to_string().contains("other files"), "{error}");
}

#[test]
fn config_follows_the_machine_and_the_drop_ins() {
    let machine = Machine::new();
    let mut node = machine.node("a\"b");
    node.host.has_systemd = true;
    node.host.can_lower_oom_score = false;
    machine.put("bin/crun", "");
    let drop_in = |value: bool| {
        format!("\u{feff}version = 3\r[plugins.'{RUNTIME}']\r\nenable_cdi = {value}\r\n")
    };
    machine.put("drop-ins/1.toml", drop_in(true));
    machine.put("drop-ins/2.toml", drop_in(false));
    machine.put("drop-ins/3.toml.bak", drop_in(true));
    let drop_ins = config::drop_ins(&node.paths, &node.host, &machine.settings()).unwrap();
    let text = config::build(&node.paths, &node.host, &machine.settings(), &drop_ins).to_string();
    let config: toml::Table = toml::from_str(&text).unwrap();
    assert_eq!(config["root"].as_str(), node.paths.root().to_str());
    let plugin = |name: &str| &config["plugins"][format!("io.containerd.{name}")];
    assert_eq!(plugin("cri.v1.images")["image_pull_with_sync_fs"].as_bool(), Some(true));
    assert_eq!(plugin("service.v1.diff-service")["sync_fs"].as_bool(), Some(true));
    let runtime = &config["plugins"][RUNTIME];
    assert_eq!(runtime["enable_cdi"].as_bool(), Some(false));
    assert_eq!(runtime["restrict_oom_score_adj"].as_bool(), Some(true));
    let handlers = runtime["containerd"]["runtimes"].as_table().unwrap();
    assert_eq!(handlers.len(), 2, "{handlers}");
    assert_eq!(handlers["crun"]["options"]["SystemdCgroup"].as_bool(), Some(true));

    for (text, reason) in [
        ("version = 2", "`version` must stay 3"),
        ("[grpc]\naddress = '/a'", "`grpc.address`"),
        ("\npassword = secret", "line 2"),
    ] {
        machine.put("drop-ins/2.toml", text);
        let error = config::drop_ins(&node.paths, &node.host, &machine.settings()).unwrap_err();
        let error = error.to_string();
        assert!(error.contains("2.toml") && error.contains(reason), "{error}");
        assert!(!error.contains("secret"), "{error}");
    }
}

#[tokio::test]
async fn containerd_is_adopted_until_it_changes_and_old_programs_outlast_their_shims() {
    let machine = Machine::new();
    let node = machine.node("node");
    let _listener = listen(&node);
    let first = start(&node, &mut machine.daemon(&node, "1")).await;
    assert_eq!(start(&node, &mut machine.daemon(&node, "1")).await, first);
    let mut without_archive = node.prepare(None, &machine.settings()).unwrap();
    assert_eq!(start(&node, &mut without_archive).await, first);

    let old = node.paths.current().canonicalize().unwrap();
    let bundle = node.paths.state().join("io.containerd.runtime.v2.task/k8s.io/a");
    fs::create_dir_all(&bundle).unwrap();
    fs::write(bundle.join("shim-binary-path"), old.join("bin/shim").to_str().unwrap()).unwrap();
    let mut upgraded = machine.daemon(&node, "2");
    assert!(is_running(&node, first));
    assert_ne!(start(&node, &mut upgraded).await, first);
    assert!(!is_running(&node, first));
    assert_eq!(node.current_manifest().unwrap().to_string(), "containerd 2");
    upgraded.tidy_up();
    assert!(old.exists());
    fs::remove_dir_all(bundle).unwrap();
    upgraded.tidy_up();
    assert_eq!(paths::list(&node.paths.programs()), [node.paths.current().canonicalize().unwrap()]);
    node.stop().await.unwrap();
}

#[tokio::test]
async fn command_beside_the_agent_does_not_replace_its_containerd() {
    let machine = Machine::new();
    let node = machine.node("node");
    let _listener = listen(&node);
    machine.daemon(&node, "1").start_unless_running(&Probe(&node)).await.unwrap();
    let first = pid(&node);
    eventually(|| is_running(&node, first)).await;
    machine.daemon(&node, "2").start_unless_running(&Probe(&node)).await.unwrap();
    assert_eq!(pid(&node), first);
    assert!(is_running(&node, first));
    node.stop().await.unwrap();
}

#[tokio::test]
async fn containerd_that_dies_is_started_again() {
    let machine = Machine::new();
    let node = machine.node("node");
    let _listener = listen(&node);
    let mut daemon = machine.daemon(&node, "1");
    let first = start(&node, &mut daemon).await;
    let client = Probe(&node);
    let kill_and_wait = async {
        Process::open(first).unwrap().kill().await.unwrap();
        eventually(|| pid(&node) != first && is_running(&node, pid(&node))).await;
    };
    tokio::select! {
        biased;
        never = daemon.supervise(&client) => match never {},
        () = kill_and_wait => {}
    }
    node.stop().await.unwrap();
}

#[tokio::test]
async fn failed_start_names_its_cause() {
    let machine = Machine::new();
    let node = machine.node("node");
    assert!(matches!(node.prepare(None, &machine.settings()), Err(Error::NoArchive)));
    let archive = machine.archive("1", "echo no overlayfs >&2; exit 1");
    let mut daemon = node.prepare(Some(&archive), &machine.settings()).unwrap();
    let error = daemon.start(&Probe(&node)).await.unwrap_err().to_string();
    assert!(error.contains("did not start: no overlayfs"), "{error}");
    assert!(!node.paths.current().exists());
}

#[tokio::test]
async fn first_node_gets_the_standard_socket_and_a_purge_leaves_nothing() {
    let machine = Machine::new();
    let a = machine.node("a");
    let b = machine.node("b");
    let listeners = (listen(&a), listen(&b));
    let first = start(&a, &mut machine.daemon(&a, "1")).await;
    let second = start(&b, &mut machine.daemon(&b, "1")).await;
    let inode = |path: PathBuf| path.metadata().unwrap().ino();
    b.purge().await.unwrap();
    assert!(is_running(&a, first) && !is_running(&b, second));
    assert_eq!(inode(machine.path("run/containerd/containerd.sock")), inode(a.socket()));
    drop(listeners);
    a.purge().await.unwrap();
    a.purge().await.unwrap();
    for dir in ["a", "b", "run"] {
        assert_eq!(paths::list(&machine.path(dir)), [] as [PathBuf; 0]);
    }
}

#[tokio::test]
async fn installed_containerd_keeps_the_standard_socket_even_while_it_is_stopped() {
    let machine = Machine::new();
    let node = machine.node("node");
    machine.put("bin/containerd", "");
    let _listener = listen(&node);
    start(&node, &mut machine.daemon(&node, "1")).await;
    assert!(!machine.path("run/containerd").exists());
    node.stop().await.unwrap();
}

#[tokio::test]
async fn bad_drop_in_leaves_the_last_good_config_in_effect_even_after_a_reboot() {
    let machine = Machine::new();
    let node = machine.node("node");
    let _listener = listen(&node);
    let check = r#"while read -r key _; do [ "$key" != breaks_start ] || { echo "$key" >&2; exit 1; }; done <"$2""#;
    let archive = machine.archive("1", &format!("{check}\n{IDLE}"));
    let restart_with = async |text: &str| {
        machine.put("drop-ins/mine.toml", text);
        let mut daemon = node.prepare(Some(&archive), &machine.settings()).unwrap();
        start(&node, &mut daemon).await;
        assert_eq!(daemon.warnings().borrow().values().next(), node.config_problem().as_ref());
        fs::read_to_string(node.paths.config()).unwrap()
    };
    let good = restart_with("good = 1").await;
    for (text, cause) in [
        ("breaks_start = 1", "did not start: breaks_start"),
        ("breaks_sandboxes = 1", "cannot start a sandbox"),
        ("no TOML", "mine.toml: line 1"),
    ] {
        assert_eq!(restart_with(text).await, good);
        node.stop().await.unwrap();
        fs::remove_file(node.paths.config()).unwrap();
        assert_eq!(restart_with(text).await, good);
        let problem = node.config_problem().unwrap();
        assert!(problem.contains(cause), "{problem}");
    }
    assert!(restart_with("good = 2").await.contains("good = 2"));
    assert_eq!(node.config_problem(), None);
    node.stop().await.unwrap();
}

#[tokio::test]
async fn containerd_is_found_without_its_pid_file() {
    let machine = Machine::new();
    let node = machine.node("node");
    let _listener = listen(&node);
    let first = start(&node, &mut machine.daemon(&node, "1")).await;
    fs::remove_file(node.paths.pid()).unwrap();
    assert_eq!(start(&node, &mut machine.daemon(&node, "1")).await, first);
    node.stop().await.unwrap();
}

#[tokio::test]
async fn one_start_replaces_a_damaged_store_although_one_crash_hides_the_damage() {
    let machine = Machine::new();
    let node = machine.node("node");
    let blob = "io.containerd.content.v1.content/blob";
    machine.put(&format!("node/containerd/root/{blob}"), "");
    let runs = machine.put("runs", "");
    let script = format!(
        r#"read -r runs <{0}; echo "x$runs" >{0}
        [ "$runs" = x ] && function=ttrpc.Wait || function=go.etcd.io/bbolt.Open
        printf 'panic: page\n\ngoroutine 1:\n%s()\n' "$function" >&2"#,
        runs.display()
    );
    let archive = machine.archive("1", &script);
    let mut daemon = node.prepare(Some(&archive), &machine.settings()).unwrap();
    daemon.start(&Probe(&node)).await.unwrap_err();
    assert!(node.paths.root().join("damaged").join(blob).exists());
}

#[tokio::test]
async fn store_is_only_replaced_for_damage_and_only_once() {
    let crash = r"printf 'panic: page\n\ngoroutine 1:\ngo.etcd.io/bbolt.Open()\n' >&2";
    for (script, kept_in) in [("echo no space left >&2", ""), (crash, "damaged")] {
        let machine = Machine::new();
        let node = machine.node("node");
        let blob = "io.containerd.content.v1.content/blob";
        machine.put(&format!("node/containerd/root/{blob}"), "");
        let archive = machine.archive("1", script);
        let mut daemon = node.prepare(Some(&archive), &machine.settings()).unwrap();
        for _ in 0..3 {
            daemon.start(&Probe(&node)).await.unwrap_err();
            assert!(node.paths.root().join(kept_in).join(blob).exists(), "{script}");
        }
    }
}
