//! The checks of this machine: programs, the container runtime, free space and memory, and
//! installed configs.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, Result};
use kontiki_client::json::text;
use kontiki_config::{AgentConfig, KUBECONFIG, RuntimeKind, ServerConfig};
use kontiki_containerd::Containerd;
use kontiki_daemon::data_dir::DataDir;
use kontiki_daemon::preflight;
use kontiki_io::files;
use kontiki_io::output::size;
use kontiki_local::layout::Layout;
use kontiki_local::settings::{Settings, check_free, loopback};
use kontiki_local_engine::{containerd, docker};
use serde_json::Value;

use super::report::{Report, with_timeout};
use crate::status::members::LOW_DISK_BYTES;

/// The minor version of the Kubernetes API that Kontiki serves.
const API_MINOR: u32 = 37;
/// The oldest kubectl that the tests accept.
const OLDEST_KUBECTL_MINOR: u32 = 27;
/// The free space below which the alert `KontikiDiskNearlyFull` fires.
const FULL_DISK_BYTES: u64 = 256 << 20;
const LOW_MEMORY_BYTES: u64 = 512 << 20;
const DEFAULT_PORT: u16 = 6443;

pub async fn kubectl(report: &mut Report) {
    let install = format!(
        "install kubectl 1.{API_MINOR} as described at https://kubernetes.io/docs/tasks/tools/"
    );
    let Some(program) = find_program("kubectl", &[]) else {
        report.warn("kubectl", "kubectl is not on the PATH", install);
        return;
    };
    let path = program.display();
    match with_timeout(kubectl_version(&program)).await {
        Ok(version) if minor(&version).is_some_and(|it| it < OLDEST_KUBECTL_MINOR) => {
            let message = format!("{path} is {version}, too old for the API of 1.{API_MINOR}");
            report.warn("kubectl", message, install);
        }
        Ok(version) => report.ok("kubectl", format!("{version} at {path}")),
        Err(error) => report.warn("kubectl", format!("{path} fails: {error:#}"), install),
    }
}

async fn kubectl_version(program: &Path) -> Result<String> {
    let mut command = tokio::process::Command::new(program);
    command
        .args(["version", "--client", "--output=json"])
        // Some kubectl builds contact the current cluster to choose their version.
        .env("KUBECONFIG", "/dev/null")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = command.output().await?;
    let versions: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let version = text(&versions["clientVersion"]["gitVersion"]);
    anyhow::ensure!(!version.is_empty(), "the program does not print its version");
    Ok(version.to_owned())
}

fn minor(version: &str) -> Option<u32> {
    version.strip_prefix("v1.")?.split('.').next()?.parse().ok()
}

fn find_program(name: &str, more_dirs: &[&str]) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_executable = |file: &PathBuf| {
        file.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0)
    };
    std::env::split_paths(&path)
        .chain(more_dirs.iter().map(PathBuf::from))
        .map(|dir| dir.join(name))
        .find(is_executable)
}

/// Checks what nodes on this machine need.
pub async fn node_requirements(report: &mut Report, local: Option<&Layout>, config_dir: &Path) {
    let installed = kontiki_config::load::<AgentConfig>(&config_dir.join("agent.toml")).ok();
    let is_installed = installed.is_some();
    // A node uses the runtime of its config, whatever this shell's environment says.
    let mut agent = installed
        .or_else(|| kontiki_config::load(&local?.config(&Settings::node_name(1))).ok())
        .unwrap_or_else(|| AgentConfig { docker_host: docker::host(), ..AgentConfig::default() });
    // Services start in the root directory.
    agent.data_dir = Path::new("/").join(&agent.data_dir);
    let kind = agent.runtime_kind();
    match &kind {
        Ok(RuntimeKind::Docker) => check_docker(report, &agent.docker_host, is_installed).await,
        Ok(RuntimeKind::Builtin) => check_builtin(report, &agent.data_dir).await,
        Ok(RuntimeKind::Socket(path)) => match containerd::check(path).await {
            Ok(()) => report.ok("containerd", format!("containerd answers at {}", path.display())),
            Err(error) => {
                report.error("containerd", format!("{error:#}"), "sudo systemctl start containerd");
            }
        },
        Err(error) => report.error("runtime", format!("{error:#}"), "correct the key `runtime`"),
    }
    let mut needed = vec![("nft", "nftables")];
    // The agent only runs iptables to get past Docker's rules. Nodes in containers, which users
    // other than root get, do not touch this machine's firewall.
    let settings = local.and_then(|it| kontiki_config::load::<Settings>(&it.settings()).ok());
    let has_containers = !is_installed && settings.is_some_and(|it| it.containers.is_some());
    let is_root = nix::unistd::geteuid().is_root();
    if kind.is_ok_and(|kind| kind == RuntimeKind::Docker) && is_root && !has_containers {
        needed.push(("iptables", "iptables"));
    }
    for (program, package) in needed {
        // The release's image has nft in a directory of its own.
        match find_program(program, &["/usr/sbin", "/sbin", "/nft"]) {
            Some(path) => report.ok(program, path.display().to_string()),
            None => report.error(
                program,
                format!("{program} is not installed, and nodes need it for the network of pods"),
                format!("sudo apt-get install {package} (or: sudo dnf install {package})"),
            ),
        }
    }
}

async fn check_docker(report: &mut Report, host: &str, is_installed: bool) {
    // The nodes of a local cluster can run on an engine at a TCP port.
    let checked = if is_installed {
        docker::check(host).await
    } else {
        docker::connect(host, docker::cert_dir(host).as_deref()).await.map(drop)
    };
    if let Err(error) = checked {
        report.error("docker", format!("{error:#}"), docker_remedy(&error));
        return;
    }
    report.ok("docker", format!("the engine answers at {host}"));
    if is_installed && docker::has_live_restore(host).await == Some(false) {
        let message = "a restart of Docker Engine restarts all pods";
        report.warn("live-restore", message, docker::LIVE_RESTORE_ADVICE);
    }
}

async fn check_builtin(report: &mut Report, data_dir: &Path) {
    const CHECK: &str = "containerd";
    let builtin = match Containerd::find(data_dir) {
        Ok(Some(builtin)) => builtin,
        Ok(None) => {
            report.error(CHECK, "containerd has never been started", "start the node's agent");
            return;
        }
        Err(error) => return report.skip(CHECK, &error.into()),
    };
    if let Some(problem) = builtin.config_problem() {
        report.warn(
            CHECK,
            problem,
            "correct containerd's drop-in files, and restart the node's agent",
        );
    }
    let socket = builtin.socket();
    match (containerd::check(&socket).await, builtin.current_manifest()) {
        (Ok(()), Ok(versions)) => report.ok(CHECK, format!("{versions} at {}", socket.display())),
        (Ok(()), Err(error)) => report.skip(CHECK, &error.into()),
        (Err(error), _) => {
            let log = builtin.log();
            let remedy = format!(
                "start the node's agent, which starts containerd. See also the log {}.",
                log.display()
            );
            report.error(CHECK, format!("{error:#}"), remedy);
        }
    }
}

fn docker_remedy(error: &anyhow::Error) -> &'static str {
    use std::io::ErrorKind::{ConnectionRefused, NotFound, PermissionDenied};
    match error.downcast_ref::<std::io::Error>().map(|it| it.kind()) {
        Some(PermissionDenied) => "sudo usermod -aG docker $USER, then log in again",
        Some(NotFound) if find_program("docker", &[]).is_none() => {
            "install Docker Engine, for example with `sudo apt-get install docker.io`, or use \
             `--runtime builtin`"
        }
        Some(NotFound | ConnectionRefused) => "sudo systemctl start docker, or correct DOCKER_HOST",
        _ => "check DOCKER_HOST, and make sure that `docker info` works with a local socket",
    }
}

/// Returns the data directory whose disk is checked. The first choice is the local cluster's
/// directory, then the installed node's, and then the directory that `kontiki up` would use.
fn data_dir(local: Option<&Layout>, config_dir: &Path) -> PathBuf {
    if let Some(layout) = local {
        return layout.dir().to_owned();
    }
    match kontiki_config::load::<AgentConfig>(&config_dir.join("agent.toml")) {
        // Services start in the root directory.
        Ok(agent) => Path::new("/").join(agent.data_dir),
        Err(_) => files::default_data_dir(),
    }
}

/// Checks the memory, and the disk that holds this machine's data or would hold it.
pub fn resources(report: &mut Report, local: Option<&Layout>, config_dir: &Path) {
    let dir = data_dir(local, config_dir);
    let dir = dir.ancestors().find(|it| it.exists()).unwrap_or(&dir);
    match nix::sys::statvfs::statvfs(dir) {
        Ok(disk) => {
            let free = disk.blocks_available().saturating_mul(disk.fragment_size());
            disk_space(report, &format!("in {}", dir.display()), free);
        }
        Err(error) => report.skip("disk", &error.into()),
    }
    match available_memory() {
        Ok(bytes @ ..LOW_MEMORY_BYTES) => report.warn(
            "memory",
            format!("only {} available", size(bytes)),
            "close other programs. Nodes evict pods when memory runs out.",
        ),
        Ok(bytes) => report.ok("memory", format!("{} available", size(bytes))),
        Err(error) => report.skip("memory", &error),
    }
}

/// `place` is for example `on server-1`.
pub fn disk_space(report: &mut Report, place: &str, free_bytes: u64) {
    let message = format!("{} free {place}", size(free_bytes));
    let remedy = "free up space on that disk. On a full disk, replicas refuse writes and nodes \
        evict pods.";
    match free_bytes {
        ..FULL_DISK_BYTES => report.error("disk", format!("only {message}"), remedy),
        FULL_DISK_BYTES..LOW_DISK_BYTES => report.warn("disk", format!("only {message}"), remedy),
        _ => report.ok("disk", message),
    }
}

fn available_memory() -> Result<u64> {
    let info = files::read(Path::new("/proc/meminfo"))?;
    kontiki_base::procfs::size_bytes(&info, "MemAvailable")
        .context("/proc/meminfo has no MemAvailable")
}

pub fn default_port(report: &mut Report, config_dir: &Path) {
    // An installed replica or gateway uses the port itself. Only root may be able to see its
    // config.
    let may_exist = |name: &str| config_dir.join(name).try_exists().unwrap_or(true);
    if may_exist("server.toml") || may_exist("gateway.toml") {
        return;
    }
    match check_free(loopback(DEFAULT_PORT)) {
        Ok(()) => report.ok("port", format!("{DEFAULT_PORT} is free for the API")),
        Err(_) => report.warn(
            "port",
            format!("another program uses the API's port {DEFAULT_PORT}"),
            "stop that program, or let Kontiki choose free ports: kontiki start --port 0",
        ),
    }
}

/// Checks the installed configs as their processes would at the next start. Returns whether this
/// machine is a node.
pub fn configs(report: &mut Report, dir: &Path) -> bool {
    let mut has_agent = false;
    for role in ["server", "agent", "gateway"] {
        let path = dir.join(format!("{role}.toml"));
        match std::fs::File::open(&path) {
            Ok(_) => has_agent |= role == "agent",
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(error) => {
                let advice = format!("cannot read {} (run this with sudo)", dir.display());
                report.skip("config", &anyhow::Error::new(error).context(advice));
                break;
            }
        }
        let file = path.display();
        match check_config(role, &path) {
            Ok(()) => {
                report.ok("config", format!("{file} is valid"));
                match check_data_dir(role, &path) {
                    Ok(()) => {}
                    // Only root can read the record of the installation.
                    Err(error) if error.is::<std::io::Error>() => report.skip("data-dir", &error),
                    Err(error) => {
                        let fix = format!("kontiki@{role} starts by itself once this is corrected");
                        report.error("data-dir", format!("{error:#}"), fix);
                    }
                }
            }
            Err(error) => report.error(
                "config",
                format!("{error:#}"),
                format!("correct {file}, then run `sudo systemctl restart kontiki@{role}`"),
            ),
        }
    }
    has_agent
}

/// The administrator's kubeconfig of a replica that is installed here, if this user can see it.
pub fn replica_kubeconfig(dir: &Path) -> Option<PathBuf> {
    let config: ServerConfig = kontiki_config::load(&dir.join("server.toml")).ok()?;
    Some(config.data_dir.join(KUBECONFIG)).filter(|path| path.exists())
}

fn check_config(role: &str, path: &Path) -> Result<()> {
    let findings = match role {
        "server" => preflight::server(&kontiki_config::load(path)?),
        "agent" => preflight::agent(&kontiki_config::load(path)?, false),
        _ => preflight::gateway(&kontiki_config::load(path)?),
    };
    findings.ensure_valid()
}

fn check_data_dir(role: &str, path: &Path) -> Result<()> {
    let (dir, may_found) = match role {
        "server" => {
            let config: ServerConfig = kontiki_config::load(path)?;
            (config.data_dir, config.join.is_none())
        }
        "agent" => (kontiki_config::load::<AgentConfig>(path)?.data_dir, false),
        _ => (kontiki_config::load::<kontiki_config::GatewayConfig>(path)?.data_dir, false),
    };
    let dir = DataDir::new(&dir, Some(path));
    dir.check_mounts()?;
    if may_found { dir.check_no_second_cluster() } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Status;

    #[test]
    fn kubectl_versions_of_distributions_are_understood() {
        let versions = ["v1.20.2", "v1.32.4-dispatcher", "v0.0.0-master"];
        assert_eq!(versions.map(minor), [Some(20), Some(32), None]);
    }

    #[test]
    fn kubeconfig_of_an_installed_replica_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let config = format!("data-dir = '{}'", dir.path().display());
        std::fs::write(dir.path().join("server.toml"), config).unwrap();
        assert_eq!(replica_kubeconfig(dir.path()), None);
        let path = dir.path().join("kubeconfig");
        std::fs::write(&path, "").unwrap();
        assert_eq!(replica_kubeconfig(dir.path()), Some(path));
    }

    #[test]
    fn installed_configs_get_the_checks_of_a_start() {
        let dir = tempfile::tempdir().unwrap();
        let mut report = Report::default();
        assert!(!configs(&mut report, dir.path()) && report.findings.is_empty());
        std::fs::write(dir.path().join("server.toml"), "advertise = 'no-port'").unwrap();
        std::fs::write(dir.path().join("agent.toml"), "servers = ['a:6443']").unwrap();
        assert!(configs(&mut report, dir.path()));
        assert_eq!(report.problems(), [("config", Status::Error)]);
        assert!(report.findings[0].message.contains("invalid advertise"));
    }

    #[tokio::test]
    async fn node_with_the_builtin_runtime_needs_no_docker() {
        let dir = tempfile::tempdir().unwrap();
        let config = format!("runtime = 'builtin'\ndata-dir = '{}'", dir.path().display());
        std::fs::write(dir.path().join("agent.toml"), config).unwrap();
        let mut report = Report::default();
        node_requirements(&mut report, None, dir.path()).await;
        let mut problems = report.problems();
        problems.retain(|(check, _)| *check != "nft");
        assert_eq!(problems, [("containerd", Status::Error)]);
    }

    #[test]
    fn installed_roles_decide_the_disk_and_own_the_port() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("agent.toml"), "data-dir = '/srv/node'").unwrap();
        assert_eq!(data_dir(None, dir.path()), Path::new("/srv/node"));
        std::fs::write(dir.path().join("gateway.toml"), "").unwrap();
        let mut report = Report::default();
        default_port(&mut report, dir.path());
        assert!(report.findings.is_empty());
    }
}
