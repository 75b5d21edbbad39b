//! Checks the keys that give all replicas one address: `virtual-ip` and `control-plane-endpoint`.

use anyhow::{Context as _, Result, ensure};
use url::Url;

use super::ServerConfig;

impl ServerConfig {
    /// Checks both keys, and brings `control-plane-endpoint` into the form `host:port`.
    pub(super) fn complete_shared_address(&mut self) -> Result<()> {
        let port = self.listen.port();
        if let Some(ip) = self.virtual_ip {
            let is_special =
                ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() || ip.is_broadcast();
            ensure!(
                !is_special && !self.advertise.starts_with(&format!("{ip}:")),
                "virtual-ip: expected an unused address in the subnet of the replicas, not {ip}"
            );
            ensure!(
                self.listen.ip().is_unspecified(),
                "virtual-ip needs listen = \"0.0.0.0:{port}\", so that the replica serves both of its addresses"
            );
        }
        if let Some(text) = &mut self.control_plane_endpoint {
            *text = host_and_port(text, port).with_context(|| {
                format!("control-plane-endpoint: expected HOST or HOST:PORT, not {text:?}")
            })?;
        }
        Ok(())
    }
}

fn host_and_port(text: &str, default_port: u16) -> Option<String> {
    // Use a made-up scheme, because the parser drops a port that is the default port of a known
    // scheme.
    let url = Url::parse(&format!("kontiki://{}", text.to_lowercase())).ok()?;
    let host = url.host_str()?;
    let port = url.port().unwrap_or(default_port);
    let name = host.trim_matches(['[', ']']);
    let is_name = rustls::pki_types::ServerName::try_from(name).is_ok();
    let is_plain = !text.contains(['/', '@', '?', '#']) && name != "0.0.0.0" && port != 0;
    (is_name && is_plain).then(|| format!("{}:{port}", host.trim_end_matches('.')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_endpoint_gets_the_port_of_the_api_unless_it_has_one() {
        for (text, expected) in [
            ("API.example.com", Some("api.example.com:6443")),
            ("api.example.com:443", Some("api.example.com:443")),
            ("[fd00::1]:7443", Some("[fd00::1]:7443")),
            ("https://api.example.com", None),
            ("api.example.com:http", None),
            ("0.0.0.0", None),
            ("", None),
        ] {
            assert_eq!(host_and_port(text, 6443).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn an_unusable_virtual_ip_is_refused_with_the_name_of_the_key() {
        for (ip, listen) in [
            ("127.0.0.2", "0.0.0.0:6443"),
            ("10.0.0.1", "0.0.0.0:6443"),
            ("10.0.0.100", "10.0.0.1:6443"),
        ] {
            let config = ServerConfig {
                virtual_ip: ip.parse().ok(),
                listen: listen.parse().unwrap(),
                advertise: "10.0.0.1:6443".into(),
                ..ServerConfig::default()
            };
            let error = config.complete().unwrap_err().to_string();
            assert!(error.starts_with("virtual-ip"), "{error}");
        }
    }
}
