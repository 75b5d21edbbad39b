//! The commands of `kontiki compose` that stay connected to containers (`run`, `exec --user`, an
//! attached `up`, and `watch`), and those that use a registry.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use kontiki_tests::runtime::is_docker;
use kontiki_tests::{LocalCluster, eventually, kontiki_binary};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::busybox::{IMAGE, load_busybox};
use crate::registry::{Registry, docker};

struct Project {
    cluster: LocalCluster,
    folder: PathBuf,
}

/// A command in the background, which ends with the test.
struct Running(Child);

impl Project {
    fn new(file: &str) -> Self {
        load_busybox();
        let cluster = LocalCluster::up(1, 1);
        let folder = cluster.scratch().join("commands");
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("compose.yaml"), file).unwrap();
        Self { cluster, folder }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(kontiki_binary());
        command
            .arg("compose")
            .args(line.split('|'))
            .current_dir(&self.folder)
            .env("KUBECONFIG", self.cluster.kubeconfig())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        command
    }

    /// Runs a command whose words are separated by `|`. Returns its exit code and its output.
    fn run(&self, line: &str, input: &[u8]) -> (i32, Vec<u8>) {
        let mut child = self.command(line).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        let output = child.wait_with_output().unwrap();
        (output.status.code().unwrap(), output.stdout)
    }

    fn text(&self, line: &str) -> (i32, String) {
        let (code, output) = self.run(line, b"");
        (code, String::from_utf8(output).unwrap())
    }

    /// Starts a command, and waits until it has printed a line that ends with `ready`.
    fn start(&self, line: &str, ready: &str) -> Running {
        let mut running = Running(self.command(line).spawn().unwrap());
        let mut lines = BufReader::new(running.0.stdout.as_mut().unwrap()).lines();
        assert!(lines.any(|it| it.unwrap().ends_with(ready)), "{line} has ended early");
        drop(lines);
        running
    }

    async fn count_one_offs(&self) -> usize {
        let kubectl = self.cluster.kubectl();
        let pods = kubectl.json(&["get", "pods", "-l", "kontiki.io/compose-one-off"]).await;
        pods.unwrap()["items"].as_array().unwrap().len()
    }
}

impl Running {
    fn interrupt(mut self) -> i32 {
        kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGINT).unwrap();
        self.0.wait().unwrap().code().unwrap()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_off_containers_other_users_and_the_foreground() {
    let project = Project::new(&format!(
        "x-base: &base {{image: '{IMAGE}', entrypoint: [/bin/busybox], stop_grace_period: 0s}}
services:
  db: {{<<: *base, user: '1000', command: [sh, -c, 'echo serving; exec /bin/busybox sleep 1000']}}
  task: {{<<: *base, command: [sh, -c, 'echo failing; exit 5'], depends_on: [db]}}"
    ));

    assert_eq!(project.text("run|--rm|task"), (5, "failing\n".to_owned()));
    assert_eq!(project.text("ps|--services").1, "db\n");
    assert_eq!(project.text("logs|--index|2|db"), (0, String::new()));
    let input: &[u8] = if is_docker() { b"\xff\x00binary" } else { b"text\n" };
    assert_eq!(project.run("run|--rm|--no-deps|task|cat", input), (0, input.to_vec()));
    assert_eq!(project.text("run|--rm|--no-deps|--entrypoint|missing|task").0, 1);
    assert_eq!(project.count_one_offs().await, 0);
    let script = "trap 'exit 9' INT; echo waiting; while :; do /bin/busybox sleep 0.1; done";
    let trapping = project.start(&format!("run|--no-deps|task|sh|-c|{script}"), "waiting");
    assert_eq!(trapping.interrupt(), 9);
    assert_eq!(project.count_one_offs().await, 1);

    let as_user = |user: &str| project.text(&format!("exec|-u|{user}|db|/bin/busybox|id|-u"));
    if is_docker() {
        assert_eq!(as_user("0"), (0, "0\n".to_owned()));
        let level = "pod-security.kubernetes.io/enforce";
        let kubectl = project.cluster.kubectl();
        let restricted = format!("{level}=restricted");
        kubectl.run(&["label", "namespace", "default", &restricted]).await.unwrap();
        assert_eq!(as_user("0"), (1, String::new()));
        assert_eq!(as_user("7"), (0, "7\n".to_owned()));
        kubectl.run(&["label", "namespace", "default", &format!("{level}-")]).await.unwrap();
    } else {
        assert_eq!(as_user("7"), (1, String::new()));
    }

    let (code, output) = project.text("up|--exit-code-from|task");
    assert_eq!(code, 5, "{output}");
    assert!(output.contains("| failing\n") && output.contains("task-1 exited with code 5\n"));
    assert_eq!(project.text("ps|--services").1, "");
    assert_eq!(project.start("up|--foreground|db", "| serving").interrupt(), 130);
    assert_eq!(project.text("ps|--services").1, "");

    assert_eq!(project.text("down").0, 0);
    assert_eq!(project.count_one_offs().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn pushed_images_are_pulled_and_replace_containers() {
    let scratch = tempfile::tempdir().unwrap();
    let registry = Registry::start(scratch.path()).await;
    let config = registry.log_in(scratch.path());
    let image = registry.image.as_str();
    let project = Project::new(&format!(
        "services:
  web: {{image: '{image}', command: [/bin/busybox, sleep, '1000'], stop_grace_period: 0s}}
  release: {{image: '{image}', build: ., profiles: [release]}}"
    ));
    fs::write(project.folder.join("Dockerfile"), format!("FROM {IMAGE}\nCOPY version /\n"))
        .unwrap();
    // The node has no credentials, so the image can only reach it through `pull`.
    let run_logged_in = |line: &str| {
        let output = project.command(line).env("DOCKER_CONFIG", &config).output().unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    };

    for version in ["1", "2"] {
        fs::write(project.folder.join("version"), version).unwrap();
        run_logged_in("build|--push|--quiet|release");
        docker(&["rmi", image]);
        run_logged_in("pull|--quiet");
        assert_eq!(project.text("up").0, 0);
        assert_eq!(project.text("exec|web|/bin/busybox|cat|/version"), (0, version.to_owned()));
    }

    let pods = project.text("ps|--quiet");
    run_logged_in("pull|--quiet");
    assert_eq!(project.text("up").0, 0);
    assert_eq!(project.text("ps|--quiet"), pods);
    assert_eq!(project.text("pull|--quiet").0, 1, "the registry requires a login");
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_syncs_runs_commands_and_rebuilds() {
    let project = Project::new(
        "services:
  web:
    build: .
    command: [sleep, '1000']
    stop_grace_period: 0s
    develop:
      watch:
        - {action: sync, path: src, target: /app, initial_sync: true}
        - {action: sync+exec, path: conf, target: /conf, exec: {command: [cp, /conf, /loaded]}}
        - {action: rebuild, path: version}",
    );
    let write = |path: &str, text: &str| {
        let path = project.folder.join(path);
        let temporary = project.folder.join("saving");
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&temporary, text).unwrap();
        fs::rename(temporary, path).unwrap();
    };
    let install = r#"RUN ["/bin/busybox", "--install", "-s", "/bin"]"#;
    write("Dockerfile", &format!("FROM {IMAGE}\n{install}\nCOPY version /\n"));
    write(".dockerignore", "**/*.log");
    write("version", "1");
    write("src/old", "initial");
    let read = |path: &str| {
        let (code, text) = project.text(&format!("exec|web|cat|{path}"));
        (code == 0).then_some(text)
    };
    let expect = async |path: &str, text: &str| {
        let has_text = || std::future::ready((read(path).as_deref() == Some(text)).then_some(()));
        eventually("the container has the change", has_text).await;
    };

    let watch = project.start("watch|--quiet", "Watching for changes");
    assert_eq!(read("/app/old").unwrap(), "initial");
    fs::remove_file(project.folder.join("src/old")).unwrap();
    write("src/a.log", "ignored");
    write("src/new/page", "saved");
    expect("/app/new/page", "saved").await;
    assert_eq!([read("/app/old"), read("/app/a.log")], [None, None]);
    write("conf", "reloaded");
    expect("/loaded", "reloaded").await;
    write("version", "2");
    expect("/version", "2").await;

    assert_eq!(watch.interrupt(), 130);
    assert_eq!(project.text("ps|--services").1, "web\n");
}
