//! Tests of the generated configs: the user's file, edits, and interrupted starts.

use std::fs;

use tempfile::TempDir;

use super::*;
use crate::settings::ContainerSettings;

struct Cluster {
    _dir: TempDir,
    layout: Layout,
    settings: Settings,
}

impl Cluster {
    fn new(nodes: u32) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        Self { _dir: dir, layout, settings: Settings::choose("c".into(), 1, nodes, 0).unwrap() }
    }

    fn plan(&self) -> Result<Configs> {
        Configs::new(&self.layout, &self.settings, &ConfigFile::load(&self.layout, None)?, None)
    }

    /// Writes the files, and returns the notes.
    fn start(&self) -> String {
        let notes = self.plan().unwrap().notes().cloned().collect::<Vec<_>>().join("\n");
        write(&self.layout, &self.settings, None).unwrap();
        notes
    }

    fn configure(&self, text: &str) {
        fs::write(self.layout.config_file(), text).unwrap();
    }

    fn edit(&self, name: &str, change: impl FnOnce(String) -> String) {
        let path = self.layout.config(name);
        fs::write(&path, change(fs::read_to_string(&path).unwrap())).unwrap();
    }

    fn server(&self) -> ServerConfig {
        kontiki_config::load(&self.layout.config("server-1")).unwrap()
    }

    fn agent(&self, name: &str) -> AgentConfig {
        kontiki_config::load(&self.layout.config(name)).unwrap()
    }
}

#[test]
fn config_file_changes_single_keys_until_they_are_removed() {
    let cluster = Cluster::new(2);
    cluster.configure(
        "\u{feff}[server]\r\nevent-ttl = '5m'\r\n[agent]\r\nlog = 'warn'\r\n\
         eviction-hard.nodefs.available = '9Gi'\r\n[node-2]\r\nlog = 'debug'\r\nlabels = ['a=b']\r\n",
    );
    assert_eq!(cluster.start(), "");
    assert_eq!(cluster.server().event_ttl.as_deref(), Some("5m"));
    let first = cluster.agent("node-1");
    let second = cluster.agent("node-2");
    assert_eq!((first.log.as_str(), second.log.as_str()), ("warn", "debug"));
    assert_eq!(second.labels, ["a=b", LOCAL_CLUSTER_LABEL, "storage.kontiki.io/machine=c"]);
    assert_eq!(second.eviction_hard["nodefs.available"], "9Gi");

    cluster.configure("");
    assert_eq!(cluster.start(), "");
    assert_eq!(cluster.server().event_ttl, None);
    assert!(cluster.agent("node-2").eviction_hard.is_empty());
}

#[test]
fn keys_that_cannot_take_effect_are_refused_by_name() {
    let mut cluster = Cluster::new(0);
    cluster.settings.containers =
        Some(toml::from_str::<ContainerSettings>("docker-host = 'unix:///d.sock'").unwrap());
    for (text, expected) in [
        ("log = 'warn'", "log must be below [server] or [agent]"),
        ("[server\n", "line 1"),
        ("[node-1]\nlog = 'warn'", "unknown section [node-1]"),
        ("[server]\nevent-tll = '1m'", r#"[server]: unknown key "event-tll""#),
        ("[agent]\nlan_access = false", "Did you mean lan-access?"),
        ("[server]\nlan-access = false", "lan-access belongs below [agent]"),
        ("[agent]\nimage-gc = 'never'", "`off` in `image-gc`"),
        ("[agent]\neviction-hard = 5", "eviction-hard"),
        ("[agent]\nmtu = 1400", "--mtu"),
        ("[server-1]\nlisten = '0.0.0.0:1'", "listen in [server-1]"),
        ("[server]\naudit-log-file = 'audit.log'", "absolute path"),
        ("[agent]\nlan-access = true", "only at 127.0.0.1"),
        ("[agent]\nremote-upgrade = true", "cannot replace their binary"),
    ] {
        cluster.configure(text);
        let error = format!("{:#}", cluster.plan().unwrap_err());
        assert!(error.contains(expected) && error.contains("config.toml"), "{error}");
        assert!(!error.contains('\n'), "{error}");
    }
}

#[test]
fn lan_access_is_the_same_for_all_nodes() {
    let cluster = Cluster::new(2);
    cluster.start();
    let assert_refused = || {
        let error = cluster.plan().unwrap_err().to_string();
        assert!(error.contains("on for node-1 and off for node-2"), "{error}");
    };
    cluster.configure("[node-2]\nlan-access = false");
    assert_refused();
    cluster.configure("");
    cluster.edit("node-2", |text| {
        format!("lan-access = false\n{}", text.replace("lan-access = true\n", ""))
    });
    assert_refused();

    cluster.configure("[agent]\nlan-access = false");
    cluster.start();
    assert!(!cluster.agent("node-1").lan_access && !cluster.agent("node-2").lan_access);
}

#[test]
fn broken_config_file_is_named_as_the_reason_why_nodes_cannot_be_restored() {
    let mut cluster = Cluster::new(1);
    cluster.settings.containers =
        Some(toml::from_str::<ContainerSettings>("docker-host = 'unix:///d.sock'").unwrap());
    cluster.start();
    assert!(restore_error(&cluster.layout, "c").is_none());

    cluster.configure("[agent\n");
    let error = format!("{:#}", restore_error(&cluster.layout, "c").unwrap());
    assert!(error.contains("config.toml") && error.contains("line 1"), "{error}");
    assert!(restore_error(&cluster.layout, "another").is_none());
}

#[test]
fn edits_of_generated_configs_are_kept_or_saved() {
    let cluster = Cluster::new(1);
    cluster.start();
    cluster.edit("server-1", |text| format!("store-quota = 77\n{text}"));
    cluster.edit("node-1", |text| format!("mtu = 1234\n{text}"));
    let notes = cluster.start();
    assert!(
        notes.contains("store-quota are kept") && notes.contains("mtu are replaced"),
        "{notes}"
    );
    assert_eq!(
        (cluster.agent("node-1").mtu, cluster.agent("edited-node-1").mtu),
        (None, Some(1234))
    );
    assert!(cluster.start().contains("store-quota are kept"));
    assert_eq!(cluster.server().store_quota, Some(77));

    cluster.configure("[server]\nstore-quota = 77");
    assert_eq!(cluster.start(), "");
    cluster.configure("");
    assert_eq!((cluster.start().as_str(), cluster.server().store_quota), ("", None));

    cluster.edit("server-1", |text| format!("store-quotas = 1\n{text}"));
    let error = format!("{:#}", cluster.plan().unwrap_err());
    assert!(error.contains("server-1.toml") && error.contains("store-quotas"), "{error}");
}

/// Rewrites the configs like the last release, which keeps only `store-quota`.
fn start_earlier_release(cluster: &Cluster, store_quota: Option<u64>) {
    let Cluster { layout, settings, .. } = cluster;
    files::create_private_dir(&layout.configs()).unwrap();
    let server = ServerConfig {
        store_quota,
        pod_listen: Some(loopback(1)),
        ..server_config(layout, settings, 1)
    };
    let agent = AgentConfig { mtu: Some(1300), ..agent_config(layout, settings, 1) };
    kontiki_config::save(&layout.config("server-1"), &server).unwrap();
    kontiki_config::save(&layout.config("node-1"), &agent).unwrap();
}

#[test]
fn upgrade_and_rollback_keep_edits_and_invent_none() {
    let cluster = Cluster::new(1);
    cluster.configure("[agent]\nlog = 'warn'");
    for _ in 0..2 {
        start_earlier_release(&cluster, Some(77));
        for _ in 0..2 {
            let notes = cluster.start();
            assert!(notes.contains("of store-quota are kept") && !notes.contains('\n'), "{notes}");
            assert_eq!(cluster.server().store_quota, Some(77));
            let agent = cluster.agent("node-1");
            assert_eq!((agent.log.as_str(), agent.mtu), ("warn", None));
            assert_eq!(agent.with_local_defaults().eviction_hard["nodefs.available"], "256Mi");
        }
    }
}

#[test]
fn node_config_has_no_keys_that_the_last_release_refuses() {
    let cluster = Cluster::new(1);
    cluster.start();
    let text = fs::read_to_string(cluster.layout.config("node-1")).unwrap();
    let known = "allowed-unsafe-sysctls cni-bin-dir data-dir docker-host hollow ingress-http-port \
                 ingress-https-port labels localhost-ports log node-name servers \
                 shutdown-grace-period";
    let written = keys::flatten(toml::from_str(&text).unwrap());
    let written: Vec<String> = written.keys().map(|key| key.join(".")).collect();
    assert_eq!(written.join(" "), known);
}

#[test]
fn given_file_replaces_the_clusters_own_which_is_kept() {
    let cluster = Cluster::new(0);
    let install =
        |given| ConfigFile::load(&cluster.layout, given).unwrap().install(&cluster.layout);
    assert_eq!(install(None).unwrap(), None);
    let given = cluster.layout.dir().join("given.toml");
    fs::write(&given, "[server]\nlog = 'warn'").unwrap();
    assert_eq!(install(Some(given.as_path())).unwrap(), None, "the template is not worth keeping");
    cluster.configure("# mine");
    let previous = install(Some(given.as_path())).unwrap().unwrap();
    assert_eq!(fs::read_to_string(previous).unwrap(), "# mine");
    cluster.start();
    assert_eq!(cluster.server().log, "warn");
}

#[test]
fn interrupted_start_is_cleaned_up_unless_there_is_data() {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    let settings = Settings::choose("c".into(), 1, 0, 0).unwrap();
    write(&layout, &settings, None).unwrap();
    // Simulate a crash between writing a key and its certificate.
    std::fs::remove_file(layout.settings()).unwrap();
    std::fs::remove_dir_all(layout.data("")).unwrap();
    std::fs::remove_file(layout.pki().join("peer-ca.crt")).unwrap();
    assert!(layout.has_cluster_files() && write(&layout, &settings, None).is_err());
    remove_unfinished(&layout).unwrap();
    write(&layout, &settings, None).unwrap();

    std::fs::remove_file(layout.settings()).unwrap();
    std::fs::create_dir(layout.data("server-1").join(STORE)).unwrap();
    let error = remove_unfinished(&layout).unwrap_err().to_string();
    assert!(error.contains("cluster.toml is missing"), "{error}");
    assert!(error.contains("kontiki delete --data-dir "), "{error}");
    assert!(layout.data("server-1").join(STORE).exists());

    std::fs::remove_dir(layout.data("server-1").join(STORE)).unwrap();
    std::fs::create_dir_all(layout.data("node-1").join("local-volumes")).unwrap();
    assert!(remove_unfinished(&layout).is_err());
}
