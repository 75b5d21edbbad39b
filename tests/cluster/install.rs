//! `kontiki install` and `kontiki uninstall` of replicas and gateways, on directories that stand in
//! for machines.

use std::fs;
use std::io::BufRead as _;

use kontiki_tests::{FakeHost, eventually, free_address, repo_root};
use serde_json::Value;

const SERVER: &str = "kontiki@server.service";
const UNINSTALL: &str = "sudo kontiki uninstall --yes --keep-program";

fn first_replica() -> FakeHost {
    let host = FakeHost::default();
    let flags = FakeHost::replica_flags("first");
    host.run(&format!("sudo kontiki install server --no-node {flags}"));
    host
}

fn join(cluster: &FakeHost, name: &str) -> FakeHost {
    let host = FakeHost::default();
    let command = cluster.join_command("server");
    let flags = FakeHost::replica_flags(name);
    host.run(&format!("{command} --no-node {flags}"));
    host
}

/// The members that a machine's user sees, once as many as expected are up.
async fn members(host: &FakeHost, n_up: usize) -> Vec<Value> {
    eventually("the replicas are up", || async {
        let listed = host.shell("kontiki member list --json").stdout;
        let members: Vec<Value> = serde_json::from_slice(&listed).ok()?;
        let up = members.iter().filter(|it| it["away"] == false);
        let has_leader = up.clone().any(|it| it["leader"] == true);
        (has_leader && up.count() == n_up).then_some(members)
    })
    .await
}

fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in:\n{text}");
}

#[tokio::test]
async fn uninstall_never_costs_the_quorum_and_leaves_no_file() {
    let untouched = FakeHost::default().files();
    let first = first_replica();
    let second = join(&first, "second");
    let third = join(&first, "third");
    let listed = members(&third, 3).await;
    assert!(listed.iter().all(|it| it["voter"] == true), "{listed:?}");

    third.systemctl(&["stop", SERVER]);
    members(&first, 2).await;
    let installed = first.path("var/lib/kontiki/server/store");
    let refusal = first.fail(UNINSTALL);
    assert_contains(&refusal, "quorum");
    assert!(installed.exists());

    // A replica that is down can leave through the others.
    assert_contains(&third.run(UNINSTALL), "removed from the cluster");
    assert_eq!(members(&first, 2).await.len(), 2);
    assert_contains(&first.run(UNINSTALL), "removed from the cluster");
    assert_eq!(members(&second, 1).await.len(), 1);

    assert_contains(&second.fail("sudo kontiki uninstall"), "--yes");
    assert_contains(&second.fail("echo n | sudo kontiki uninstall"), "DELETE THE CLUSTER");
    second.run("echo y | sudo kontiki uninstall --keep-program");
    for host in [first, second, third] {
        assert_eq!(host.files(), untouched);
        assert_contains(&host.systemctl(&["show", SERVER]), "inactive");
    }
}

#[tokio::test]
async fn restore_brings_the_settings_and_keeps_the_old_replicas_out() {
    const DATA: &str = "$ROOT/var/lib/kontiki/server";
    let first = FakeHost::default();
    let api = free_address();
    let peer = free_address();
    let flags = format!("--no-node --name first --listen {api} --peer-listen {peer}");
    let backups = first.path("backups");
    let config = format!(
        "cluster-cidr = '10.50.0.0/16'\nservice-cidr = '10.60.0.0/16'\nnode-port-last = 30100\n[backup]\nto = {backups:?}\n"
    );
    fs::write(first.path("first.toml"), config).unwrap();
    first.run(&format!("sudo kontiki install server {flags} --config $ROOT/first.toml"));
    let second = join(&first, "second");
    let third = join(&first, "third");
    let wait_for_backups = async |n_expected: usize| {
        let n_listed = || first.shell("kontiki snapshot list $ROOT/backups").stdout.lines().count();
        eventually("a backup is taken", || async { (n_listed() == n_expected).then_some(()) })
            .await;
    };
    wait_for_backups(1).await;
    for host in [&first, &second, &third] {
        host.systemctl(&["stop", SERVER]);
    }

    first.run(&format!("rm -r {DATA} $ROOT/etc/kontiki"));
    let restored = first.run(&format!(
        "kontiki snapshot restore $ROOT/backups --to {DATA} --advertise {api} --advertise-peer {peer}"
    ));
    assert_contains(&restored, "cluster-cidr    10.50.0.0/16\n");
    let install = format!("sudo kontiki install server {flags}");
    let refusal = first.fail(&format!("{install} --cluster-cidr 10.244.0.0/16"));
    assert_contains(&refusal, "this cluster has 10.50.0.0/16");
    first.run(&install);
    wait_for_backups(2).await;
    // The old replicas do not know of this revocation.
    first.run("kontiki certificates revoke user kubernetes-admin");

    let join_command = format!("{} --no-node", first.join_command("server"));
    assert_contains(&second.fail(&join_command), "restore or recovery");
    let start = "kontiki server --config $ROOT/etc/kontiki/server.toml";
    assert_contains(&third.fail(start), "from before a restore");
    second.run(&format!("mv {DATA} {DATA}.old; {join_command}"));
    let inherited = second.run(&format!("cat {DATA}/inherited.toml"));
    for value in ["10.50.0.0/16", "10.60.0.0/16", "30100"] {
        assert_contains(&inherited, value);
    }
    assert_contains(&third.run(UNINSTALL), "restore or recovery has replaced");
    assert_eq!(members(&first, 2).await.len(), 2);
}

#[test]
fn repeated_install_restarts_only_for_a_change_and_undoes_a_bad_one() {
    let host = first_replica();
    let state = host.systemctl(&["show", SERVER]);
    host.run("sudo kontiki install server");
    assert_eq!(host.systemctl(&["show", SERVER]), state);
    assert!(!host.path("etc/kontiki/agent.toml").exists());

    let path = host.path("etc/kontiki/server.toml");
    let config = fs::read_to_string(&path).unwrap();
    let refusal = host.fail("sudo kontiki install server --cluster-cidr 10.1.0.0/16");
    assert_contains(&refusal, "cannot change cluster-cidr");
    let flags = "--audit-policy-file $ROOT/missing.yaml --audit-log-file $ROOT/run/audit.log";
    let failure = host.fail(&format!("sudo kontiki install server {flags}"));
    assert_contains(failure.lines().last().unwrap(), "missing.yaml");
    assert_eq!(fs::read_to_string(&path).unwrap(), config);
    assert_contains(&host.systemctl(&["show", SERVER]), "ActiveState=active");

    host.run("sudo kontiki install server --log warn");
    assert_contains(&fs::read_to_string(&path).unwrap(), "warn");
}

#[test]
fn gateway_with_a_wrong_token_shows_the_cause_and_can_try_again() {
    let cluster = first_replica();
    let host = FakeHost::default();
    let untouched = host.files();
    let listen = format!("--listen {}", free_address());
    assert_contains(&host.fail("sudo kontiki install gateway"), "--join");
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let command = cluster.join_command("gateway");
    let refusal = host.fail(&format!("{command} --listen {}", taken.local_addr().unwrap()));
    assert_contains(&refusal, "is in use");
    assert_eq!(host.files(), untouched);

    let wrong = cluster.join_command("node").replace("install agent", "install gateway");
    let failure = host.fail(&format!("{wrong} {listen}"));
    assert_contains(failure.lines().last().unwrap(), "not valid for this cluster and role");
    let state = host.systemctl(&["show", "kontiki@gateway.service"]);
    assert!(!state.contains("enabled"), "{state}");

    assert_contains(&host.run(&format!("{command} {listen}")), "serves at");
    host.run(UNINSTALL);
    assert_eq!(host.files(), untouched);
}

#[tokio::test]
async fn replica_installed_by_hand_is_uninstalled_but_its_backups_stay() {
    let host = FakeHost::default();
    let mut expected = host.files();
    let root = host.path("").display().to_string();
    let root = root.trim_end_matches('/');
    let copy = |from: &str, to: &str| {
        let text = fs::read_to_string(repo_root().join("cluster-configs").join(from)).unwrap();
        let text = ["/usr/local", "/etc/kontiki", "/var/lib"]
            .into_iter()
            .fold(text, |text, dir| text.replace(dir, &format!("{root}{dir}")))
            .replace("0.0.0.0:6443", &free_address())
            .replace("0.0.0.0:6444", &free_address());
        fs::create_dir_all(host.path(to).parent().unwrap()).unwrap();
        fs::write(host.path(to), text).unwrap();
    };
    for unit in ["kontiki@.service", "kontiki@agent.service.d/order.conf", "kontiki-snapshot.timer"]
    {
        copy(unit, &format!("etc/systemd/system/{unit}"));
    }
    copy("single.toml", "etc/kontiki/server.toml");
    fs::create_dir_all(host.path("var/backups/kontiki")).unwrap();
    host.systemctl(&["daemon-reload"]);
    host.systemctl(&["enable", SERVER]);
    host.systemctl(&["restart", SERVER]);
    eventually("the replica has a leader", || async {
        let list = "kontiki token list --kubeconfig $ROOT/var/lib/kontiki/server/kubeconfig";
        host.shell(list).status.success().then_some(())
    })
    .await;

    assert_contains(&host.run("sudo kontiki uninstall --yes"), "var/backups/kontiki");
    expected.retain(|path| path != "./usr/local/bin/kontiki");
    let mut files = host.files();
    files.retain(|path| !path.starts_with("./var/backups"));
    assert_eq!(files, expected);
    assert!(host.path("var/backups/kontiki").exists());
    assert_contains(&host.run("sudo kontiki uninstall"), "No service");
}
