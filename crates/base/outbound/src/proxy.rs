//! Chooses the proxy for a URL from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.
//!
//! The rules are Go's. As in curl, `.example.com` in `NO_PROXY` also covers `example.com`.
//! `hyper-util`'s matcher is not used, because it supports neither ports nor `*.example.com` in
//! `NO_PROXY`, applies `*` only to names, and silently ignores a proxy that it cannot parse.

use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use url::Url;

use crate::Error;

/// The proxy settings of a process. The default is to use none.
#[derive(Clone, Default)]
pub struct Proxies {
    http: Option<String>,
    https: Option<String>,
    exceptions: String,
}

/// The URL of a proxy. It may contain a password.
pub(crate) struct Proxy(pub(crate) Url);

impl Proxies {
    /// Reads the variables, in upper or else in lower case, through a function such as
    /// [`env_var`](crate::env_var).
    pub fn new(var: impl Fn(&str) -> Option<String>) -> Self {
        let either_case = |name: &str| var(name).or_else(|| var(&name.to_lowercase()));
        Self {
            http: either_case("HTTP_PROXY"),
            https: either_case("HTTPS_PROXY"),
            exceptions: either_case("NO_PROXY").unwrap_or_default().to_lowercase(),
        }
    }

    /// The proxy for a URL, or `None` for a direct connection.
    pub(crate) fn choose(&self, url: &Url) -> Result<Option<Proxy>, Error> {
        let (name, value) = match url.scheme() {
            "http" => ("HTTP_PROXY", &self.http),
            _ => ("HTTPS_PROXY", &self.https),
        };
        let Some(value) = value.as_deref() else {
            return Ok(None);
        };
        if self.is_exempt(url) {
            return Ok(None);
        }
        // The value is not quoted, because it may contain a password.
        let message = || {
            format!(
                "invalid {name}: expected a URL such as http://proxy:3128, https://... or socks5://..."
            )
        };
        Proxy::parse(value.trim()).map(Some).ok_or_else(|| Error::Unreachable(message()))
    }

    fn is_exempt(&self, url: &Url) -> bool {
        let host = url.host_str().unwrap_or_default().trim_end_matches('.');
        let is_loopback = parse_ip(host).is_some_and(|ip| ip.is_loopback());
        let mut entries = self.exceptions.split([',', ' ', '\t']);
        host == "localhost"
            || is_loopback
            || entries.any(|entry| covers(entry, host, url.port_or_known_default()))
    }
}

/// Whether an entry of `NO_PROXY` covers a host: `*`, a network, or an address or domain with an
/// optional port.
fn covers(entry: &str, host: &str, port: Option<u16>) -> bool {
    let ip = parse_ip(host);
    if entry == "*" {
        return true;
    }
    if let Ok(network) = entry.parse::<IpNet>() {
        return ip.is_some_and(|ip| network.contains(&ip));
    }
    // The colons of an IPv6 address do not introduce a port.
    let name_and_port = if parse_ip(entry).is_some() { None } else { entry.rsplit_once(':') };
    let name = match name_and_port {
        Some((name, own_port)) if own_port.parse().ok() == port => name,
        Some(_) => return false,
        None => entry,
    };
    if ip.is_some() {
        return parse_ip(name) == ip;
    }
    let domain = name.trim_start_matches("*.").trim_matches('.');
    host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

fn parse_ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

impl Proxy {
    fn parse(text: &str) -> Option<Self> {
        let scheme = if text.contains("://") { "" } else { "http://" };
        let url = Url::parse(&format!("{scheme}{text}")).ok()?;
        let is_supported = matches!(url.scheme(), "http" | "https" | "socks5" | "socks5h");
        (is_supported && url.has_host()).then_some(Self(url))
    }

    pub(crate) fn is_socks(&self) -> bool {
        self.0.scheme().starts_with("socks")
    }

    /// The user and the password, if the URL has any.
    pub(crate) fn login(&self) -> Option<(String, String)> {
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let user = self.0.username();
        let password = self.0.password().unwrap_or_default();
        (!user.is_empty() || !password.is_empty()).then(|| (decode(user), decode(password)))
    }

    /// The value of `Proxy-Authorization`.
    pub(crate) fn authorization(&self) -> Option<HeaderValue> {
        let (user, password) = self.login()?;
        let encoded = STANDARD.encode(format!("{user}:{password}"));
        HeaderValue::try_from(format!("Basic {encoded}")).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::variables;

    fn chosen(pairs: &[(&str, &str)], url: &str) -> Result<Option<String>, Error> {
        let proxy = Proxies::new(variables(pairs)).choose(&url.parse().unwrap())?;
        Ok(proxy.map(|proxy| proxy.0.to_string()))
    }

    #[test]
    fn scheme_selects_the_variable_and_upper_case_wins() {
        let pairs =
            [("https_proxy", "a:1"), ("HTTPS_PROXY", "b:2"), ("http_proxy", "socks5://c:3")];
        assert_eq!(chosen(&pairs, "https://s3.test"), Ok(Some("http://b:2/".into())));
        assert_eq!(chosen(&pairs, "http://s3.test"), Ok(Some("socks5://c:3".into())));
        assert_eq!(chosen(&pairs[..2], "http://s3.test"), Ok(None));
    }

    #[test]
    fn no_proxy_covers_domains_addresses_networks_and_ports() {
        for (exceptions, host, is_direct) in [
            ("", "s3.test", false),
            ("", "localhost:9000", true),
            ("", "127.0.0.2", true),
            ("", "[::1]", true),
            ("*", "10.0.0.1", true),
            ("other, S3.Test", "bucket.s3.test", true),
            ("other s3.test", "s3.test.", true),
            ("s3.test,", "mys3.test", false),
            (".s3.test", "s3.test", true),
            ("*.s3.test", "bucket.s3.test", true),
            ("s3.test:443", "s3.test", true),
            ("s3.test:9000", "s3.test", false),
            ("10.0.0.0/8", "10.1.2.3:9000", true),
            ("10.0.0.0/8", "11.1.2.3", false),
            ("10.1.2.3:9000", "10.1.2.3:9000", true),
            ("2.3", "10.1.2.3", false),
            ("fd00::1", "[fd00::1]", true),
            ("[fd00::1]:443", "[fd00:0::1]", true),
            ("fd00::/8", "[fd00::1]", true),
        ] {
            let pairs = [("HTTPS_PROXY", "proxy"), ("no_proxy", exceptions)];
            let proxy = chosen(&pairs, &format!("https://{host}")).unwrap();
            assert_eq!(proxy.is_none(), is_direct, "{exceptions:?} for {host}");
        }
    }

    #[test]
    fn invalid_proxy_is_an_error_without_its_password() {
        for value in ["ftp://user:canary@proxy", "user:canary@proxy:port"] {
            let error =
                chosen(&[("HTTPS_PROXY", value)], "https://s3.test").unwrap_err().to_string();
            assert!(error.contains("HTTPS_PROXY") && !error.contains("canary"), "{error}");
        }
    }
}
