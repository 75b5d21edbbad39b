//! Commands accept the kubeconfigs that kubectl accepts, over REST and over gRPC.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::mpsc;
use std::{fs, thread};

use kontiki_client::kubeconfig;
use kontiki_tests::{LocalCluster, kontiki_binary};
use serde_json::{Value, json};

/// A cluster, and an empty home directory that contains the cluster's CA as `ca.crt`.
struct Fixture {
    cluster: LocalCluster,
    home: PathBuf,
    server: String,
    token: String,
}

impl Fixture {
    fn new() -> Self {
        let cluster = LocalCluster::up(1, 0);
        let admin = kubeconfig::read(&cluster.kubeconfig()).unwrap();
        let token = fs::read_to_string(cluster.layout.admin_token()).unwrap();
        let home = cluster.scratch().join("home");
        let fixture = Self { cluster, home, server: admin.server, token };
        fixture.write("ca.crt", &admin.ca_pem);
        let manifest =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "probe"}});
        fixture.write("manifest.json", &manifest.to_string());
        fixture
    }

    fn write(&self, name: &str, content: &str) -> PathBuf {
        let path = self.home.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        path
    }

    /// Writes `~/.kube/config`. `cluster` is the cluster entry without its server.
    fn write_kubeconfig(&self, mut cluster: Value, user: Value) -> PathBuf {
        cluster["server"] = self.server.as_str().into();
        let config = json!({
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": user}],
        });
        self.write(".kube/config", &format!("{config:#}"))
    }

    /// Configures a credential plugin that logs each run to `~/runs`, prints `output` and exits
    /// with `code`.
    fn use_plugin(&self, output: &str, code: u8) {
        self.write("output", output);
        let script =
            format!("#!/bin/sh\necho run >>\"$HOME/runs\"\ncat \"$HOME/output\"\nexit {code}\n");
        let login = self.write("login", &script);
        fs::set_permissions(login, fs::Permissions::from_mode(0o700)).unwrap();
        let exec = json!({"apiVersion": "client.authentication.k8s.io/v1", "command": "../login"});
        self.write_kubeconfig(with_ca(), json!({"exec": exec}));
    }

    fn run(&self, args: &[&str], env: &[(&str, &str)]) -> Output {
        Command::new(kontiki_binary())
            .args(args)
            .current_dir(&self.home)
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("HOME", &self.home)
            .envs(env.iter().copied())
            .output()
            .unwrap()
    }

    /// Runs one gRPC command and one REST command, both of which need an administrator's rights.
    #[track_caller]
    fn assert_works(&self, env: &[(&str, &str)]) {
        for args in COMMANDS {
            let output = self.run(args, env);
            assert!(output.status.success(), "{args:?}: {output:?}");
        }
    }

    #[track_caller]
    fn assert_fails_with(&self, expected: &str) {
        for args in COMMANDS {
            let output = self.run(args, &[]);
            let error = String::from_utf8_lossy(&output.stderr);
            let is_expected = !output.status.success() && error.contains(expected);
            assert!(is_expected, "{args:?}: {error}");
            assert!(!error.contains(&self.token), "shows the token: {error}");
            assert!(!error.contains("panicked"), "{args:?}: {error}");
        }
    }
}

const COMMANDS: [&[&str]; 2] = [&["member", "list"], &["apply", "-f", "manifest.json"]];

fn with_ca() -> Value {
    json!({"certificate-authority": "../ca.crt"})
}

fn exec_credential(status: Value) -> String {
    json!({"apiVersion": "client.authentication.k8s.io/v1", "kind": "ExecCredential", "status": status}).to_string()
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// An HTTP proxy that tunnels every request to `endpoint`. Returns its URL and the request lines
/// that it receives.
fn start_proxy(endpoint: String) -> (String, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, requests) = mpsc::channel();
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let head: Vec<String> = BufReader::new(&client)
                .lines()
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty())
                .collect();
            sender.send(head[0].clone()).unwrap();
            let server = TcpStream::connect(&endpoint).unwrap();
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
            for (from, to) in [(&client, &server), (&server, &client)] {
                let mut from = from.try_clone().unwrap();
                let mut to = to.try_clone().unwrap();
                thread::spawn(move || std::io::copy(&mut from, &mut to));
            }
        }
    });
    (url, requests)
}

#[test]
fn exec_plugin_supplies_a_token_or_a_certificate() {
    let fixture = Fixture::new();
    let expiring = json!({"token": fixture.token, "expirationTimestamp": "2100-01-01T00:00:00Z"});
    for status in [json!({"token": fixture.token}), expiring] {
        fixture.use_plugin(&exec_credential(status), 0);
        let runs = fixture.write("runs", "");
        fixture.assert_works(&[]);
        assert_eq!(
            fs::read_to_string(runs).unwrap().lines().count(),
            COMMANDS.len(),
            "each command runs the plugin once"
        );
    }

    let admin = kubeconfig::read(&fixture.cluster.kubeconfig()).unwrap();
    let pair = admin.identity.unwrap();
    let status = json!({"clientCertificateData": pair.cert_pem, "clientKeyData": pair.key_pem});
    fixture.use_plugin(&exec_credential(status), 0);
    fixture.assert_works(&[]);
}

#[test]
fn errors_do_not_quote_a_plugins_output_or_the_kubeconfig() {
    let fixture = Fixture::new();
    let credential = exec_credential(json!({"token": fixture.token}));
    fixture.use_plugin(&credential, 3);
    fixture.assert_fails_with("exit status: 3");
    fixture.use_plugin(credential.trim_end_matches('}'), 0);
    fixture.assert_fails_with("not an ExecCredential");
    let malformed = json!({"token": format!("{}\n", fixture.token)});
    fixture.use_plugin(&exec_credential(malformed), 0);
    fixture.assert_fails_with("not a valid HTTP header value");
    let invalid = format!("users:\n- user:\n    token: {}: x\n", fixture.token);
    fixture.write(".kube/config", &invalid);
    fixture.assert_fails_with("line 3");
}

#[test]
fn kubectls_context_comes_before_the_local_cluster() {
    let fixture = Fixture::new();
    fixture.assert_fails_with("kontiki start");
    let own = fixture.write(".kontiki/kubeconfig", "current-context: ''\n");
    fixture.assert_fails_with(".kontiki/kubeconfig has no current context");
    let kubectl = fixture.write_kubeconfig(with_ca(), json!({"token": fixture.token}));
    fixture.assert_works(&[]);
    let list = format!("missing:{}:{}", text(&own), text(&kubectl));
    fixture.assert_works(&[("KUBECONFIG", &list)]);

    let config = fs::read_to_string(&kubectl).unwrap();
    let config =
        config.replace(r#""user": "test""#, r#""user": "test", "namespace": "kube-public""#);
    fs::write(kubectl, config).unwrap();
    fixture.assert_works(&[]);
    fixture.cluster.run_ok(&["history", "configmap/probe", "-n", "kube-public"]);
}

#[test]
fn foreign_context_is_passed_over_without_a_request_or_a_login() {
    let mut fixture = Fixture::new();
    let foreign = TcpListener::bind("127.0.0.1:0").unwrap();
    fixture.server = format!("https://{}", foreign.local_addr().unwrap());
    let authority = kontiki_pki::Authority::generate("kubernetes").unwrap();
    fixture.write("ca.crt", authority.cert_pem());
    fixture.use_plugin(&exec_credential(json!({"token": "foreign"})), 0);
    fixture.assert_fails_with("--context test");

    let own = fs::read_to_string(fixture.cluster.kubeconfig()).unwrap();
    fixture.write(".kontiki/kubeconfig", &own);
    for args in COMMANDS {
        let output = fixture.run(args, &[]);
        let notes = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(notes.matches("not a Kontiki cluster").count(), 1, "{notes}");
    }
    foreign.set_nonblocking(true).unwrap();
    assert!(foreign.accept().is_err() && !fixture.home.join("runs").exists());
}

#[test]
fn token_file_system_roots_and_skipped_verification_work() {
    let fixture = Fixture::new();
    fixture.write("token", &format!("{}\r\n", fixture.token));
    let user = json!({"tokenFile": "../token"});
    fixture.write_kubeconfig(json!({}), user.clone());
    fixture.assert_fails_with("UnknownIssuer");
    fixture.assert_works(&[("SSL_CERT_FILE", text(&fixture.home.join("ca.crt")))]);

    let path = fixture.write_kubeconfig(json!({"insecure-skip-tls-verify": true}), user);
    let from_windows = fs::read_to_string(path).unwrap().replace('\n', "\r\n");
    fixture.write(".kube/config", &format!("\u{feff}{from_windows}"));
    fixture.assert_works(&[]);
}

#[test]
fn impersonation_applies_to_rest_and_grpc() {
    let fixture = Fixture::new();
    let mut user = json!({"token": fixture.token, "as": "jane"});
    fixture.write_kubeconfig(with_ca(), user.clone());
    fixture.assert_fails_with("jane");
    user["as-groups"] = json!(["developers", "system:masters"]);
    user["as-user-extra"] = json!({"example.com/scopes": ["view"]});
    fixture.write_kubeconfig(with_ca(), user);
    fixture.assert_works(&[]);
}

#[test]
fn unsupported_user_fields_are_refused_or_cause_one_warning() {
    let fixture = Fixture::new();
    let provider = json!({"auth-provider": {"name": "oidc", "config": {}}});
    let basic = json!({"username": "jane", "password": "secret"});
    for (mut user, fields) in [(provider, "auth-provider"), (basic, "username, password")] {
        fixture.write_kubeconfig(with_ca(), user.clone());
        fixture.assert_fails_with(fields);
        user["token"] = fixture.token.as_str().into();
        fixture.write_kubeconfig(with_ca(), user);
        // This command loads the kubeconfig twice.
        let output = fixture.run(&["certificates", "revoke", "user", "jane"], &[]);
        let warnings = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(warnings.matches(fields).count(), 1, "{warnings}");
    }
}

#[test]
fn only_proxy_url_selects_a_proxy() {
    let fixture = Fixture::new();
    let endpoint = fixture.server.trim_start_matches("https://");
    let (proxy, requests) = start_proxy(endpoint.to_owned());
    let user = json!({"token": fixture.token});
    fixture.write_kubeconfig(with_ca(), user.clone());
    for value in [&*proxy, "not a URL"] {
        fixture.assert_works(&[("HTTPS_PROXY", value), ("https_proxy", value)]);
    }
    assert_eq!(requests.try_iter().count(), 0);

    let mut cluster = with_ca();
    cluster["proxy-url"] = proxy.into();
    fixture.write_kubeconfig(cluster, user);
    for args in COMMANDS {
        let output = fixture.run(args, &[("NO_PROXY", "127.0.0.1")]);
        assert!(output.status.success(), "{args:?}: {output:?}");
        assert_eq!(
            requests.try_iter().last(),
            Some(format!("CONNECT {endpoint} HTTP/1.1")),
            "{args:?}"
        );
    }
}
