//! What keeps a user from changing the wrong cluster: the names of contexts, pins, and the question
//! before data is deleted.
//!
//! The kubeconfig of a replica does not mark its cluster as local, so commands treat it as servers.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use kontiki_tests::{Gateway, Kubectl, LocalCluster, eventually, kontiki_binary};
use serde_json::Value;

const PROJECT: &str = "name: shop
services: {db: {image: a, volumes: ['data:/data', '/cache']}}
volumes: {data: {}}
";

struct Servers {
    cluster: LocalCluster,
    id: String,
    context: String,
}

impl Servers {
    fn up() -> Self {
        let cluster = LocalCluster::up(1, 0);
        let id = cluster.status().unwrap()["clusterId"].as_str().unwrap().to_owned();
        let context = format!("kontiki-{}", &id[..8]);
        Self { cluster, id, context }
    }

    fn kubeconfig(&self) -> PathBuf {
        self.cluster.layout.data("server-1").join("kubeconfig")
    }
}

/// A user with a Compose project in the home directory.
struct User {
    home: tempfile::TempDir,
    kubeconfigs: Vec<PathBuf>,
}

impl User {
    fn new(kubeconfigs: Vec<PathBuf>) -> Self {
        let user = Self { home: tempfile::tempdir().unwrap(), kubeconfigs };
        user.write_project("");
        user
    }

    fn write_project(&self, top: &str) {
        std::fs::write(self.home.path().join("compose.yaml"), format!("{top}\n{PROJECT}")).unwrap();
    }

    fn spawn(&self, program: &str, args: &[&str], input: &str) -> Output {
        let mut command = Command::new(program);
        command.args(args).current_dir(&self.home).env("HOME", self.home.path());
        command.env("KUBECONFIG", std::env::join_paths(&self.kubeconfigs).unwrap());
        command.env("KONTIKI", kontiki_binary()).env("SHELL", "/bin/sh").env("NO_COLOR", "1");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        child.wait_with_output().unwrap()
    }

    fn output(&self, line: &str) -> Output {
        self.spawn("sh", &["-c", &format!("\"$KONTIKI\" {line}")], "")
    }

    /// Returns the standard output and the standard error of a command that succeeds.
    fn run(&self, line: &str) -> (String, String) {
        let output = self.output(line);
        assert!(output.status.success(), "{line}: {output:?}");
        (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
    }

    fn error(&self, line: &str) -> String {
        let output = self.output(line);
        assert_eq!(output.status.code(), Some(1), "{line}: {output:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    /// Runs a command on a pseudo-terminal. Returns whether it succeeded, and what it showed.
    fn type_in(&self, line: &str, answer: &str) -> (bool, String) {
        let line = format!("\"$KONTIKI\" {line}");
        let args = ["--quiet", "--return", "--command", &line, "/dev/null"];
        let output = self.spawn("script", &args, answer);
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    }

    /// Creates the project's objects without waiting for pods, because the cluster has no nodes.
    /// Returns the command that undoes this.
    fn deploy(&self) -> String {
        let (_, notes) = self.run("compose convert | \"$KONTIKI\" apply -f -");
        let undo = notes.lines().find_map(|it| it.strip_prefix("To take this back: kontiki "));
        undo.unwrap().to_owned()
    }
}

async fn n_claims(kubectl: &Kubectl) -> usize {
    let claims = kubectl.json(&["get", "persistentvolumeclaims"]).await.unwrap();
    let is_kept = |claim: &&Value| claim["metadata"]["deletionTimestamp"].is_null();
    claims["items"].as_array().unwrap().iter().filter(is_kept).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn pinned_project_only_changes_its_own_servers() {
    let other = Servers::up();
    let production = Servers::up();
    let user = User::new(vec![other.kubeconfig(), production.kubeconfig()]);
    let (listed, _) = user.run("contexts --json");
    let listed: Vec<Value> = serde_json::from_str(&listed).unwrap();
    for (name, servers) in
        [(&*other.context, &other), ("kontiki", &other), (&production.context, &production)]
    {
        let context = listed.iter().find(|it| it["name"] == name).unwrap();
        assert_eq!(context["clusterId"], servers.id);
    }

    user.deploy();
    user.write_project(&format!("x-clusters: {{production: '{}'}}", production.id));
    let apply = format!("apply -f objects.yaml --cluster-id {}", production.id);
    user.run("compose convert >objects.yaml");
    for line in [
        "compose up",
        "compose down -v",
        "compose -p shop down",
        "compose -p shop -f - down -v <compose.yaml",
        "compose stop",
        "compose run db true",
        "compose exec db true",
        &apply,
    ] {
        let error = user.error(line);
        assert!(error.contains(&format!("`--context {}`", production.context)), "{line}: {error}");
    }
    assert_eq!(n_claims(&other.cluster.kubectl()).await, 2);
    assert_eq!(user.run("compose ps").1, "");
    user.run(&format!("{apply} --context {}", production.context));

    // A user with rights in one namespace can check the pin, also through a gateway.
    let kubectl = production.cluster.kubectl();
    let binding = "create rolebinding ci --clusterrole edit --serviceaccount default:ci";
    for line in ["create serviceaccount ci", binding] {
        kubectl.run(&Vec::from_iter(line.split(' '))).await.unwrap();
    }
    let token = kubectl.run(&["create", "token", "ci"]).await.unwrap();
    let gateway = Gateway::join(&production.cluster).await;
    let text = std::fs::read_to_string(gateway.kubeconfig()).unwrap();
    let mut config: Value = serde_saphyr::from_str(&text).unwrap();
    config["users"][0]["user"] = serde_json::json!({ "token": token.trim() });
    std::fs::write(user.home.path().join("ci.yaml"), config.to_string()).unwrap();
    user.run("compose down -v --kubeconfig ci.yaml");
    assert_eq!(n_claims(&kubectl).await, 0);

    // A file that cannot be loaded does not lift the pin. A local cluster needs no pin.
    user.write_project("x-clusters: {production: '${MISSING:?}'}");
    assert!(user.error("compose -p shop stop").contains("has x-clusters and cannot be loaded"));
    user.write_project(&format!("x-clusters: {{production: '{}'}}", production.id));
    let local = other.cluster.kubeconfig();
    assert_eq!(user.run(&format!("compose down --kubeconfig {}", local.display())).1, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_are_named_and_a_terminal_is_asked_before_data_is_deleted() {
    let servers = Servers::up();
    let kubectl = servers.cluster.kubectl();
    let user = User::new(vec![servers.kubeconfig()]);
    let (printed, notes) = user.run("token create --json");
    assert!(serde_json::from_str::<Value>(&printed).is_ok(), "{printed}");
    assert!(notes.starts_with(&format!("Cluster: {} (https://", servers.context)), "{notes}");
    assert_eq!(user.run("token list").1, "");

    let undo = format!("{} --delete-data", user.deploy());
    let question = format!("on the cluster {} (https://", servers.context);
    for (line, data) in [
        ("compose down -v", "the volume default/shop-data, used by db"),
        ("compose down", "the anonymous volume default/"),
        ("compose up --renew-anon-volumes", "the anonymous volume default/"),
        (&undo, "shop-data"),
        ("backup delete default/shop-data 0a1b", "the backup 0a1b of the claim default/shop-data"),
    ] {
        let (has_succeeded, shown) = user.type_in(line, "n\n");
        assert!(!has_succeeded, "{line}: {shown}");
        let (_, asked) = shown.split_once(&question).expect(&shown);
        assert!(asked.contains(data) && asked.contains("nothing was changed"), "{line}: {shown}");
    }
    assert_eq!(n_claims(&kubectl).await, 2);

    let on_local =
        format!("compose down -v --kubeconfig {}", servers.cluster.kubeconfig().display());
    for (line, answer) in [
        ("compose down -v", "y\n"),
        ("compose down -v --yes", ""),
        ("compose down -v </dev/null", ""),
        (&on_local, ""),
    ] {
        let (has_succeeded, shown) = user.type_in(line, answer);
        assert!(has_succeeded, "{line}: {shown}");
        assert_eq!(shown.contains("[y/N]"), !answer.is_empty(), "{line}: {shown}");
        eventually("the claims are gone", || async {
            let claims = kubectl.json(&["get", "persistentvolumeclaims"]).await.ok()?;
            claims["items"].as_array()?.is_empty().then_some(())
        })
        .await;
        user.deploy();
    }
}
