//! Tests installed services whose data disk is mounted late, or changes while they run.

use std::fs;

use kontiki_tests::{FakeHost, eventually, free_address};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

const SERVER: &str = "kontiki@server.service";
const RECORD: &str = "etc/kontiki/server.installed";
const MOUNT: &str = "mount --bind $ROOT/disk $ROOT/var/lib/kontiki";
const UNMOUNT: &str = "umount --lazy $ROOT/var/lib/kontiki";
const IDENTITY: &str = "cat $ROOT/var/lib/kontiki/server/identity.toml";
const LIST: &str = "ls -A $ROOT/var/lib/kontiki";

/// A machine whose directory `disk` stands in for a second disk. Only this thread and its children
/// see the test's mounts.
fn machine() -> FakeHost {
    unshare(CloneFlags::CLONE_NEWNS).expect("creating a mount namespace needs root");
    let flags = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(None::<&str>, "/", None::<&str>, flags, None::<&str>).unwrap();
    let host = FakeHost::default();
    host.run("mkdir $ROOT/disk $ROOT/var/lib/kontiki");
    host
}

async fn install(host: &FakeHost) {
    let flags = FakeHost::replica_flags("first");
    host.run(&format!("sudo kontiki install server --no-node {flags}"));
    wait_for_record(host).await;
}

async fn wait_for_record(host: &FakeHost) {
    eventually("the record is written", || async { host.path(RECORD).exists().then_some(()) })
        .await;
}

async fn wait_for_log(host: &FakeHost, unit: &str, text: &str) {
    eventually(text, || async {
        let log = fs::read_to_string(host.path(&format!("run/fake/{unit}.log"))).ok()?;
        log.contains(text).then_some(())
    })
    .await;
}

#[tokio::test]
async fn installed_replica_waits_for_its_disk_and_never_founds_a_second_cluster() {
    let host = machine();
    host.run(MOUNT);
    install(&host).await;
    let identity = host.run(IDENTITY);
    host.systemctl(&["stop", SERVER]);
    host.run(UNMOUNT);

    for command in ["install server", "uninstall --yes"] {
        let refusal = host.fail(&format!("sudo kontiki {command}"));
        assert!(refusal.contains("which is not mounted"), "{refusal}");
    }
    let report = host.fail("kontiki doctor --config-dir $ROOT/etc/kontiki");
    assert!(report.contains("which is not mounted"), "{report}");
    host.systemctl(&["restart", SERVER]);
    wait_for_log(&host, SERVER, "which is not mounted").await;
    assert_eq!(host.run(LIST), "");
    host.run(MOUNT);
    wait_for_log(&host, SERVER, "serving").await;
    assert_eq!(host.run(IDENTITY), identity);

    host.systemctl(&["stop", SERVER]);
    host.run("rm -r $ROOT/disk/server");
    for command in
        ["sudo kontiki install server", "kontiki server --config $ROOT/etc/kontiki/server.toml"]
    {
        let refusal = host.fail(command);
        assert!(refusal.contains("refusing to found a second cluster"), "{refusal}");
    }
    // A restore needs an empty directory.
    assert_eq!(host.run(LIST), "");
    host.run("rm $ROOT/etc/kontiki/server.installed && sudo kontiki install server --no-node");
    assert_ne!(host.run(IDENTITY), identity);
    host.run(UNMOUNT);
}

#[tokio::test]
async fn replica_stops_when_a_mount_hides_its_data_directory() {
    let host = machine();
    install(&host).await;
    // An installation of an earlier release has no record, so the replica writes one.
    host.systemctl(&["stop", SERVER]);
    fs::remove_file(host.path(RECORD)).unwrap();
    host.run("cp -a $ROOT/var/lib/kontiki/server $ROOT/disk/");
    host.systemctl(&["restart", SERVER]);
    wait_for_record(&host).await;
    // The command returns once the replica serves.
    host.run("sudo kontiki install server");

    let checksums = "find $ROOT/disk/server/store -type f -exec cksum {} + | sort";
    let before = host.run(checksums);
    host.run(MOUNT);
    wait_for_log(&host, SERVER, "hidden by a mount").await;
    let has_ended = || host.systemctl(&["show", SERVER]).contains("inactive");
    eventually("the replica has ended", || async { has_ended().then_some(()) }).await;
    assert_eq!(host.run(checksums), before);
    host.run(UNMOUNT);
}

#[tokio::test]
async fn every_role_waits_for_the_mounts_of_fstab() {
    let host = machine();
    let data = host.path("var/lib/kontiki");
    let entry = format!("/dev/vdb {} ext4 defaults,nofail 0 2\n", data.display());
    fs::write(host.path("etc/fstab"), entry).unwrap();
    host.run(
        "mkdir $ROOT/etc/kontiki
         echo \"ExecStart=$KONTIKI %i --config $ROOT/etc/kontiki/%i.toml\" >$ROOT/etc/systemd/system/kontiki@.service",
    );
    host.systemctl(&["daemon-reload"]);
    let ports = format!("listen = '{}'\npeer-listen = '{}'", free_address(), free_address());
    for (role, keys) in [("server", &*ports), ("agent", ""), ("gateway", "")] {
        let config = host.path(&format!("etc/kontiki/{role}.toml"));
        fs::write(&config, format!("data-dir = {:?}\n{keys}", data.join(role))).unwrap();
        let unit = format!("kontiki@{role}.service");
        host.systemctl(&["restart", &unit]);
        wait_for_log(&host, &unit, "which is not mounted").await;
        host.systemctl(&["stop", &unit]);
        fs::remove_file(config).unwrap();
    }
    assert_eq!(host.run(LIST), "");
}
