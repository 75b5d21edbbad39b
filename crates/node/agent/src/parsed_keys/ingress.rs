//! Parses the `ingress-*` keys, which configure a node's proxy for Ingresses and Gateways.

use anyhow::{Context, Result, bail};
use kontiki_config::AgentConfig;
use kontiki_routes::policy::parse_network;
use kontiki_traffic::{CertificateFiles, IngressConfig, IngressPorts};

/// Returns `None` if one of the two ports is 0, which disables the proxy.
pub fn parse(config: &AgentConfig) -> Result<Option<IngressConfig>> {
    let http = config.ingress_http_port;
    let https = config.ingress_https_port;
    if http == 0 || https == 0 {
        return Ok(None);
    }
    let trusted_proxies = config.ingress_trusted_proxies.iter().map(|text| {
        parse_network(text.trim()).with_context(|| {
            format!(
                "ingress-trusted-proxies: invalid value {text:?}: expected an IP address or a CIDR"
            )
        })
    });
    let default_certificate =
        match (&config.ingress_default_cert_file, &config.ingress_default_key_file) {
            (Some(chain), Some(key)) => {
                Some(CertificateFiles { chain: chain.clone(), key: key.clone() })
            }
            (None, None) => None,
            _ => {
                bail!("set both ingress-default-cert-file and ingress-default-key-file, or neither")
            }
        };
    Ok(Some(IngressConfig {
        ports: IngressPorts { http, https },
        trusted_proxies: trusted_proxies.collect::<Result<_>>()?,
        default_certificate,
    }))
}

/// Fails if the settings are invalid or the default certificate cannot be used.
pub fn check(config: &AgentConfig) -> Result<()> {
    let Some(files) = parse(config)?.and_then(|it| it.default_certificate) else {
        return Ok(());
    };
    files.check().context("ingress-default-cert-file and ingress-default-key-file")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_are_refused_with_their_key() {
        let error = |config: AgentConfig| format!("{:#}", check(&config).unwrap_err());
        let proxies = AgentConfig {
            ingress_trusted_proxies: vec!["10.0.0.0/8".into(), "lb".into()],
            ..AgentConfig::default()
        };
        assert!(error(proxies).starts_with("ingress-trusted-proxies: invalid value \"lb\""));
        let half = AgentConfig {
            ingress_default_cert_file: Some("missing.crt".into()),
            ..AgentConfig::default()
        };
        assert!(error(half.clone()).starts_with("set both"));
        let missing = AgentConfig { ingress_default_key_file: Some("missing.key".into()), ..half };
        assert!(error(missing).contains("failed to read missing.crt"));
    }
}
