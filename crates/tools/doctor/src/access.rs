//! The checks of access to the cluster: the kubeconfig, its certificate, and the API.

use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::Result;
use kontiki_base::clock::SystemClock;
use kontiki_client::api::ApiClient;
use kontiki_client::config::ClientConfig;
use kontiki_client::https::{Client, Response};
use kontiki_client::json::text;
use kontiki_client::kubeconfig::{KubeconfigArgs, NoCluster, Selection};
use kontiki_io::files;
use kontiki_pki::{ADMIN_GROUP, Subject};
use kontiki_proto::cluster::WatchReplicasResponse;

use super::report::{Report, with_timeout};
use crate::status::virtual_ip;

/// A certificate that expires within this time should be renewed.
const RENEWAL_DUE_S: i64 = 21 * 24 * 60 * 60;
/// Short, because the user has already waited for the connection that failed.
const TLS_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
const NEW_KUBECONFIG: &str = "get a new kubeconfig. For a local cluster, `kontiki start` rewrites \
                              it. On servers, each replica has a kubeconfig in its data \
                              directory.";

/// Runs the checks of access. Returns the client config for a replica that answers, if there is
/// one.
pub async fn check(
    report: &mut Report,
    args: &KubeconfigArgs,
    is_running: bool,
) -> Option<ClientConfig> {
    match args.selection() {
        Ok(selection) => check_selection(report, selection),
        Err(error) if error.is::<NoCluster>() => {
            let remedy = "`kontiki start` starts a cluster on this machine. To use another \
                          cluster, copy its kubeconfig to ~/.kube/config.";
            report.warn("kubeconfig", "there is no Kontiki cluster yet", remedy);
            return None;
        }
        Err(error) => {
            let remedy =
                "repair the file, or choose another context with `kubectl config use-context`";
            report.error("kubeconfig", format!("{error:#}"), remedy);
            return None;
        }
    }
    if !is_running {
        return None;
    }
    // This has no time limit, because a credential plugin may wait for the user to log in.
    let config = match args.load().await {
        Ok(config) => config,
        Err(error) => {
            report.error("kubeconfig", format!("{error:#}"), NEW_KUBECONFIG);
            return None;
        }
    };
    check_credentials(report, args, &config);
    match with_timeout(connect(args)).await {
        Ok((config, replicas, version)) => {
            let is_usable = check_version(report, config.endpoint(), &version);
            if let Some((address, None)) = replicas.as_ref().and_then(virtual_ip) {
                let remedy = "see `journalctl -u kontiki@server` on the replicas";
                report.error("virtual-ip", format!("no replica holds {address}"), remedy);
            }
            is_usable.then_some(config)
        }
        Err(error) => {
            let remedy = if has_certificate_error(config).await {
                NEW_KUBECONFIG
            } else {
                "start the cluster (`kontiki start`, or `sudo systemctl start kontiki@server` on \
                 its machines). If it already runs, check the network and the firewalls on the way \
                 to it."
            };
            report.error("api", format!("{error:#}"), remedy);
            None
        }
    }
}

fn check_selection(report: &mut Report, selection: &Selection) {
    if let Some(other) = &selection.passed_over {
        report.warn(
            "kubeconfig",
            format!("kubectl uses the context {other:?}, but kontiki uses the local cluster"),
            "to use the local cluster with both: kubectl config use-context kontiki",
        );
    }
    for file in &selection.files {
        let mode = file.metadata().map_or(0, |it| it.permissions().mode());
        let has_secret = || {
            let text = files::read(file).unwrap_or_default();
            text.contains("client-key-data") || text.contains("token:")
        };
        if mode & 0o004 != 0 && has_secret() {
            let file = file.to_string_lossy();
            let remedy = format!("chmod 600 {}", shlex::try_quote(&file).unwrap_or_default());
            let message = format!("{file} contains credentials and is readable by all users");
            report.warn("kubeconfig", message, remedy);
        }
    }
}

fn check_credentials(report: &mut Report, args: &KubeconfigArgs, config: &ClientConfig) {
    let context = args.context_name().unwrap_or_default();
    let namespace = args.namespace().unwrap_or_default();
    report.ok("kubeconfig", format!("context {context}, namespace {namespace}"));
    let pair = config.identity.as_ref();
    let expiry = pair.and_then(|it| kontiki_pki::expires_unix_s(&it.cert_pem).ok());
    let now_s = (SystemClock::shared().unix_ms() / 1000).cast_signed();
    if let Some(expiry) = expiry.filter(|it| it - now_s < RENEWAL_DUE_S) {
        let message =
            format!("the kubeconfig's certificate expires at {}", kontiki_pki::date(expiry));
        let remedy = if pair.is_some_and(|it| is_admin(&it.cert_pem)) {
            "kontiki certificates renew"
        } else {
            "ask an administrator for a new certificate"
        };
        report.warn("kubeconfig", message, remedy);
    }
}

/// Of all users, only administrators may renew their own certificates.
fn is_admin(cert_pem: &str) -> bool {
    kontiki_pki::first_der(cert_pem)
        .and_then(|der| Subject::from_client_cert(&der))
        .is_ok_and(|subject| subject.groups.iter().any(|group| group == ADMIN_GROUP))
}

async fn connect(
    args: &KubeconfigArgs,
) -> Result<(ClientConfig, Option<WatchReplicasResponse>, Response)> {
    let (config, replicas) = args.find_replica().await?;
    let version = ApiClient::new(&config)?.get("/version").await?;
    Ok((config, replicas, version))
}

/// Whether the kubeconfig's certificates are malformed, or do not verify the server. This repeats
/// the TLS handshake, because the other clients reduce their errors to text.
async fn has_certificate_error(config: ClientConfig) -> bool {
    let Ok(client) = Client::new(config) else {
        return true;
    };
    let Ok(Err(error)) = tokio::time::timeout(TLS_CHECK_TIMEOUT, client.connect_tls()).await else {
        return false;
    };
    let cause = error
        .downcast_ref::<std::io::Error>()
        .and_then(std::io::Error::get_ref)
        .and_then(|it| it.downcast_ref::<rustls::Error>());
    matches!(cause, Some(rustls::Error::InvalidCertificate(_)))
}

/// Returns whether the checks of the cluster can follow.
fn check_version(report: &mut Report, endpoint: &str, response: &Response) -> bool {
    if response.code == 401 {
        let message = format!("{endpoint} does not accept the kubeconfig's credentials");
        report.error("api", message, NEW_KUBECONFIG);
        return false;
    }
    let version = match response.json() {
        Ok(version) => version,
        // A replica without a quorum cannot authorize this request, but can say what is wrong.
        Err(error) => {
            report.skip("api", &error);
            return true;
        }
    };
    let version = text(&version["gitVersion"]);
    let own = env!("CARGO_PKG_VERSION");
    match version.split_once("+kontiki.") {
        Some((_, theirs)) if theirs == own => {
            report.ok("api", format!("Kontiki {own} at {endpoint}"))
        }
        Some((_, theirs)) => report.warn(
            "api",
            format!("the cluster at {endpoint} runs Kontiki {theirs}, and this program is {own}"),
            "install the cluster's version here, or upgrade the cluster with `kontiki upgrade`",
        ),
        None => {
            let message = format!("{endpoint} is not a Kontiki cluster: it runs {version}");
            report.error("api", message, "choose another context with --context");
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use kontiki_pki::Authority;

    use super::*;

    #[test]
    fn only_administrators_are_told_to_renew() {
        let authority = Authority::generate("test").unwrap();
        let admin = Subject::admin();
        assert!(is_admin(&authority.issue(&admin).unwrap().cert_pem));
        let user = Subject { groups: vec!["developers".to_owned()], ..admin };
        assert!(!is_admin(&authority.issue(&user).unwrap().cert_pem));
    }
}
