//! Tells whether a context points to a Kontiki cluster. The kubeconfig alone is usually enough, so
//! this also works for a cluster that is down. Otherwise the server is asked, without credentials.
//! A credential plugin is never run.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use kontiki_pki::{API_CA_NAME, Subject};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::CONTEXT;
use super::merge::MergedKubeconfig;
use crate::config::ClientConfig;
use crate::https::{Client, Response};

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Readiness checks of replicas and gateways that no Kubernetes API server has.
const OWN_CHECKS: [&str; 3] = ["consensus", "gateway", "replicas"];

/// Fails if the kubeconfig is inconclusive and the server does not answer.
pub(super) fn is_kontiki(merged: &MergedKubeconfig) -> Result<bool> {
    match from_kubeconfig(merged)? {
        Some(is_kontiki) => Ok(is_kontiki),
        None => probe_server(merged.anonymous_config()?),
    }
}

/// Decides from the kubeconfig alone; `None` if it is inconclusive.
pub(super) fn from_kubeconfig(merged: &MergedKubeconfig) -> Result<Option<bool>> {
    if !merged.uses_https() {
        return Ok(Some(false));
    }
    let ca_pem = merged.ca_pem()?;
    if has_own_authority(&ca_pem) || merged.replicas()?.is_some() {
        return Ok(Some(true));
    }
    // A proxy in front of a Kontiki cluster has a certificate of another authority, often a public
    // one.
    let may_be_proxied = ca_pem.is_empty() || merged.cluster_name().starts_with(CONTEXT);
    Ok((!may_be_proxied).then_some(false))
}

/// Whether Kontiki has created one of these authorities.
pub(crate) fn has_own_authority(ca_pem: &str) -> bool {
    CertificateDer::pem_slice_iter(ca_pem.as_bytes())
        .map_while(Result::ok)
        .any(|der| Subject::from_client_cert(&der).is_ok_and(|it| it.name == API_CA_NAME))
}

/// Reads the readiness report, which needs no credentials. It uses a thread, because callers may or
/// may not run in a runtime.
fn probe_server(config: ClientConfig) -> Result<bool> {
    let probe = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let endpoint = config.endpoint().to_owned();
        let client = Client::new(config)?;
        let request =
            async { tokio::time::timeout(PROBE_TIMEOUT, client.get("/readyz?verbose")).await };
        let response = runtime.block_on(request);
        // A name lookup that hangs cannot be cancelled.
        runtime.shutdown_background();
        from_report(&response.with_context(|| format!("no API server answers at {endpoint}"))??)
    };
    std::thread::spawn(probe)
        .join()
        .map_err(|_| anyhow!("the request to the context's server failed"))?
}

fn from_report(response: &Response) -> Result<bool> {
    let report = String::from_utf8_lossy(&response.body);
    let checks: Vec<&str> = report
        .lines()
        .filter_map(|line| line.strip_prefix("[+]").or(line.strip_prefix("[-]")))
        .filter_map(|line| line.split(' ').next())
        .collect();
    // These status codes come from an overloaded server, or from a proxy whose server is down.
    let code = response.code;
    let is_unavailable = checks.is_empty() && (code == 429 || code >= 500);
    ensure!(!is_unavailable, "the context's server answers with status {code}");
    Ok(checks.iter().any(|name| OWN_CHECKS.contains(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_identifies_the_server_even_if_it_is_not_ready() {
        for (code, body, expected) in [
            (200, "[+]ping ok\n[+]consensus ok\n", Some(true)),
            (500, "[-]consensus failed: reason withheld\n", Some(true)),
            (200, "[+]ping ok\n[+]etcd ok\n", Some(false)),
            (500, "[-]etcd failed: reason withheld\n", Some(false)),
            (401, "{}", Some(false)),
            (502, "Bad Gateway", None),
        ] {
            let body = body.into();
            assert_eq!(from_report(&Response { code, body, warnings: Vec::new() }).ok(), expected);
        }
    }
}
