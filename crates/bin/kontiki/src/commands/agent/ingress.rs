//! The flags and settings of a node's proxy for Ingresses and Gateways, and of the ways to it.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use kontiki_config::AgentConfig;
use kontiki_routes::policy::parse_network;
use kontiki_traffic::{CertificateFiles, IngressConfig, IngressPorts};

/// The port at which kube-proxy answers health checks.
const DEFAULT_HEALTH_PORT: u16 = 10256;

#[derive(Debug, clap::Args)]
pub struct IngressArgs {
    /// Addresses of load balancers whose X-Forwarded-* headers Ingresses and Gateways believe;
    /// repeatable
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    ingress_trusted_proxies: Vec<String>,
    /// PEM certificate for the hosts of Ingresses and Gateways that have none
    #[arg(long, value_name = "FILE")]
    ingress_default_cert_file: Option<PathBuf>,
    /// Private key of that certificate
    #[arg(long, value_name = "FILE")]
    ingress_default_key_file: Option<PathBuf>,
}

impl IngressArgs {
    /// Overrides the config file's settings.
    pub fn merge(self, config: &mut AgentConfig) {
        if !self.ingress_trusted_proxies.is_empty() {
            config.ingress_trusted_proxies = self.ingress_trusted_proxies;
        }
        if self.ingress_default_cert_file.is_some() {
            config.ingress_default_cert_file = self.ingress_default_cert_file;
        }
        if self.ingress_default_key_file.is_some() {
            config.ingress_default_key_file = self.ingress_default_key_file;
        }
    }
}

/// `None` unless both ports are set.
pub fn config(config: &AgentConfig) -> Result<Option<IngressConfig>> {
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

/// `None` if the port is turned off.
pub fn health_port(config: &AgentConfig) -> Option<u16> {
    Some(config.proxy_health_port.unwrap_or(DEFAULT_HEALTH_PORT)).filter(|port| *port != 0)
}

/// A missing program is no error here, because it must not keep the node from running its pods.
pub fn floating_ip_hook(config: &AgentConfig) -> Result<Option<PathBuf>> {
    match &config.floating_ip_hook {
        Some(path) if !path.is_absolute() => {
            bail!(
                "floating-ip-hook: invalid value {path:?}: expected the absolute path of a program"
            )
        }
        path => Ok(path.clone()),
    }
}

/// Fails if the settings are invalid or the default certificate cannot be used.
pub fn check(agent: &AgentConfig) -> Result<()> {
    let Some(files) = config(agent)?.and_then(|it| it.default_certificate) else {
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
        let hook = AgentConfig { floating_ip_hook: Some("hook".into()), ..AgentConfig::default() };
        assert!(floating_ip_hook(&hook).unwrap_err().to_string().contains("absolute path"));
        let half = AgentConfig {
            ingress_default_cert_file: Some("missing.crt".into()),
            ..AgentConfig::default()
        };
        assert!(error(half.clone()).starts_with("set both"));
        let missing = AgentConfig { ingress_default_key_file: Some("missing.key".into()), ..half };
        assert!(error(missing).contains("failed to read missing.crt"));
    }
}
