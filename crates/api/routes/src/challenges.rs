//! ACME's HTTP-01 challenges (RFC 8555, section 8.3), which the issuer keeps in a ConfigMap until
//! they are validated, and which reach the proxies as routes.

mod rules;

pub use self::rules::routes;

/// The name of the ConfigMap in `kube-system`. Each key is a token, and its value is the host and
/// the response, separated by a space.
pub const CONFIG_MAP: &str = "kontiki-acme-challenges";
/// The longest token, which is also the longest key of a ConfigMap.
const MAX_TOKEN_BYTES: usize = 253;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Challenge {
    pub host: String,
    /// The key authorization: the token and the account key's thumbprint, separated by a dot.
    pub response: String,
}

impl Challenge {
    /// `None` unless the host is a DNS name, and both parts of the response are base64url.
    pub fn new(host: &str, response: &str) -> Option<Self> {
        let is_base64url = |text: &str| {
            (1..=MAX_TOKEN_BYTES).contains(&text.len())
                && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
        };
        let (token, thumbprint) = response.split_once('.')?;
        let is_name = kontiki_apimachinery::names::dns1123_subdomain(host).is_empty();
        (is_name && is_base64url(token) && is_base64url(thumbprint))
            .then(|| Self { host: host.to_owned(), response: response.to_owned() })
    }

    /// Parses a value of the ConfigMap.
    pub fn from_entry(value: &str) -> Option<Self> {
        let (host, response) = value.split_once(' ')?;
        Self::new(host, response)
    }

    /// The key and the value in the ConfigMap.
    pub fn to_entry(&self) -> (String, String) {
        (self.token().to_owned(), format!("{} {}", self.host, self.response))
    }

    pub fn token(&self) -> &str {
        self.response.split_once('.').map_or(&self.response, |(token, _)| token)
    }

    /// The path that the ACME server requests.
    pub fn path(&self) -> String {
        format!("/.well-known/acme-challenge/{}", self.token())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_tokens_and_hosts_are_challenges() {
        let challenge = Challenge::new("a.test", "t-1.k_2").unwrap();
        assert_eq!(challenge.path(), "/.well-known/acme-challenge/t-1");
        assert_eq!(Challenge::from_entry(&challenge.to_entry().1), Some(challenge));
        for value in ["a.test ../x.k", "a.test t.<b>", "a.test .k", "*.test t.k", " t.k", "a.test"]
        {
            assert_eq!(Challenge::from_entry(value), None, "{value}");
        }
    }
}
