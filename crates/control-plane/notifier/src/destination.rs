//! Parses the URLs to which notifications are sent. These URLs hold credentials, so no type here
//! implements `Debug` or `Display`, and no error quotes any part of them.

use std::net::IpAddr;

use lettre::Address;
use percent_encoding::percent_decode_str;
use ring::digest::{SHA256, digest};
use url::Url;

use crate::ntfy_sh;

const MAX_DESTINATIONS: usize = 8;
const MAX_URL_BYTES: usize = 4096;
const SLACK_HOSTS: [&str; 2] = ["hooks.slack.com", "hooks.slack-gov.com"];
const DISCORD_HOSTS: [&str; 4] =
    ["discord.com", "discordapp.com", "ptb.discord.com", "canary.discord.com"];
const ALERTS_PATH: &str = "/api/v2/alerts";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidUrl {
    #[error(
        "expected a URL that begins with https://, slack+https://, discord+https://, \
         teams+https://, ntfy+https://, alertmanager+https://, smtp:// or smtps://. In place of \
         https, you can also write http."
    )]
    Scheme,
    #[error("expected one URL that begins with https:// or http://")]
    NotHttp,
    #[error("invalid URL: {0}. Special characters in a password must be percent-encoded.")]
    Syntax(#[from] url::ParseError),
    #[error("the URL {0}")]
    Part(&'static str),
    #[error("the URL is longer than {MAX_URL_BYTES} bytes")]
    TooLong,
    #[error("expected from 1 to {MAX_DESTINATIONS} URLs")]
    Count,
    #[error("destination {0}: {1}")]
    InList(usize, Box<InvalidUrl>),
}

#[derive(Clone, PartialEq)]
pub struct Destination {
    /// The name that replaces the URL in all output. It consists of the format and the position in
    /// the list, such as `ntfy-2`.
    pub(crate) name: String,
    /// A digest of the URL, which identifies the destination even if the list is reordered.
    pub(crate) key: String,
    pub(crate) protocol: Protocol,
}

#[derive(Clone, PartialEq)]
pub(crate) enum Protocol {
    Http(Format, Url),
    Smtp(MailServer),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Json,
    Slack,
    Discord,
    Teams,
    Ntfy,
    Alertmanager,
}

#[derive(Clone, PartialEq)]
pub(crate) struct MailServer {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) encryption: Encryption,
    pub(crate) login: Option<(String, String)>,
    pub(crate) from: Address,
    pub(crate) to: Vec<Address>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encryption {
    None,
    StartTls,
    Tls,
}

/// The URL of a service that raises an alarm when it is no longer called.
#[derive(Clone, PartialEq)]
pub struct Heartbeat(pub(crate) Url);

impl Heartbeat {
    pub fn parse(text: &str) -> Result<Self, InvalidUrl> {
        match split(text)[..] {
            [url] if is_http(url) => parse_url(url).map(Self),
            _ => Err(InvalidUrl::NotHttp),
        }
    }
}

impl Destination {
    /// Parses URLs that are separated by spaces, line ends or commas.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, InvalidUrl> {
        let urls = split(text);
        if !(1..=MAX_DESTINATIONS).contains(&urls.len()) {
            return Err(InvalidUrl::Count);
        }
        let parse = |(idx, url): (usize, &&str)| {
            let parsed = if urls[..idx].contains(url) {
                Err(InvalidUrl::Part("is given twice"))
            } else {
                Self::parse(url, idx + 1)
            };
            parsed.map_err(|error| InvalidUrl::InList(idx + 1, Box::new(error)))
        };
        urls.iter().enumerate().map(parse).collect()
    }

    fn parse(text: &str, position: usize) -> Result<Self, InvalidUrl> {
        let protocol = match split_scheme(text).ok_or(InvalidUrl::Scheme)? {
            (Some(format), url) => http(format, parse_url(url)?)?,
            (None, url) => Protocol::Smtp(mail_server(&parse_url(url)?)?),
        };
        let kind = match &protocol {
            Protocol::Http(Format::Json, _) => "webhook",
            Protocol::Http(Format::Slack, _) => "slack",
            Protocol::Http(Format::Discord, _) => "discord",
            Protocol::Http(Format::Teams, _) => "teams",
            Protocol::Http(Format::Ntfy, _) => "ntfy",
            Protocol::Http(Format::Alertmanager, _) => "alertmanager",
            Protocol::Smtp(_) => "mail",
        };
        let key = hex::encode(&digest(&SHA256, text.as_bytes()).as_ref()[..8]);
        Ok(Self { name: format!("{kind}-{position}"), key, protocol })
    }

    pub fn is_discord_or_teams(&self) -> bool {
        matches!(self.protocol, Protocol::Http(Format::Discord | Format::Teams, _))
    }

    /// Whether unresolved findings must be sent again periodically. Alertmanager forgets an alert
    /// that is not repeated.
    pub(crate) fn needs_repeats(&self) -> bool {
        matches!(self.protocol, Protocol::Http(Format::Alertmanager, _))
    }

    /// Whether the limits of ntfy.sh for senders without an account apply.
    pub(crate) fn is_ntfy_sh(&self) -> bool {
        matches!(&self.protocol, Protocol::Http(Format::Ntfy, url)
            if url.host_str() == Some(ntfy_sh::HOST) && login(url).is_none())
    }

    /// The number of addresses of a mail. A webhook counts as one recipient.
    pub(crate) fn n_recipients(&self) -> usize {
        match &self.protocol {
            Protocol::Http(..) => 1,
            Protocol::Smtp(server) => server.to.len(),
        }
    }
}

fn is_http(text: &str) -> bool {
    text.starts_with("https://") || text.starts_with("http://")
}

/// Splits a prefix such as `slack+` from a URL, and returns the format and the rest. The format is
/// `None` for e-mail.
fn split_scheme(text: &str) -> Option<(Option<Format>, &str)> {
    let prefixes = [
        ("", Format::Json),
        ("slack+", Format::Slack),
        ("discord+", Format::Discord),
        ("teams+", Format::Teams),
        ("ntfy+", Format::Ntfy),
        ("alertmanager+", Format::Alertmanager),
    ];
    let webhook = prefixes.into_iter().find_map(|(prefix, format)| {
        text.strip_prefix(prefix).filter(|url| is_http(url)).map(|url| (Some(format), url))
    });
    let is_mail = text.starts_with("smtp://") || text.starts_with("smtps://");
    webhook.or(is_mail.then_some((None, text)))
}

/// Splits a list of URLs. A comma only counts as a separator if a URL follows it, because commas
/// also separate the recipients within an e-mail URL.
fn split(text: &str) -> Vec<&str> {
    let mut urls = Vec::new();
    for word in text.trim_start_matches('\u{feff}').split_whitespace() {
        let word = word.trim_matches(',');
        let mut start = 0;
        for (idx, _) in word.match_indices(',') {
            if split_scheme(&word[idx + 1..]).is_some() {
                urls.push(&word[start..idx]);
                start = idx + 1;
            }
        }
        urls.push(&word[start..]);
    }
    urls.retain(|url| !url.is_empty());
    urls
}

fn parse_url(text: &str) -> Result<Url, InvalidUrl> {
    if text.len() > MAX_URL_BYTES {
        return Err(InvalidUrl::TooLong);
    }
    let url = Url::parse(text)?;
    if url.fragment().is_some() {
        return Err(InvalidUrl::Part("has a fragment, which is never sent. Write # as %23."));
    }
    if url.host_str().is_none_or(str::is_empty) {
        return Err(InvalidUrl::Part("has no host"));
    }
    Ok(url)
}

/// The format that the service at a URL needs, if that is known.
///
/// The host of a Teams workflow does not tell, because it also serves flows that take any JSON.
fn implied_format(url: &Url) -> Option<Format> {
    let host = url.host_str()?;
    if DISCORD_HOSTS.contains(&host) {
        let is_slack_compatible = url.path().trim_end_matches('/').ends_with("/slack");
        return Some(if is_slack_compatible { Format::Slack } else { Format::Discord });
    }
    SLACK_HOSTS.contains(&host).then_some(Format::Slack)
}

fn http(mut format: Format, mut url: Url) -> Result<Protocol, InvalidUrl> {
    if format == Format::Json {
        format = implied_format(&url).unwrap_or(format);
    }
    let path = url.path().trim_end_matches('/').to_owned();
    match format {
        Format::Discord => {
            // Without `wait`, Discord also reports success for a message that it has not saved.
            let pairs = url.query_pairs().into_owned().filter(|(name, _)| name != "wait");
            let pairs = Vec::from_iter(pairs);
            url.query_pairs_mut().clear().extend_pairs(pairs).append_pair("wait", "true");
        }
        Format::Ntfy if path.is_empty() => return Err(InvalidUrl::Part("names no topic")),
        Format::Ntfy => url.set_path(&path),
        Format::Alertmanager => {
            url.set_path(&format!("{}{ALERTS_PATH}", path.trim_end_matches(ALERTS_PATH)));
        }
        Format::Json | Format::Slack | Format::Teams => {}
    }
    Ok(Protocol::Http(format, url))
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// The user and the password, if the URL has either.
pub(crate) fn login(url: &Url) -> Option<(String, String)> {
    let user = url.username();
    let password = url.password().unwrap_or_default();
    (!user.is_empty() || !password.is_empty()).then(|| (decode(user), decode(password)))
}

fn mail_server(url: &Url) -> Result<MailServer, InvalidUrl> {
    let address = |text: &str| {
        text.parse::<Address>().map_err(|_| InvalidUrl::Part("has an invalid e-mail address"))
    };
    if !matches!(url.path(), "" | "/") {
        return Err(InvalidUrl::Part("has a path. If the password contains a /, write it as %2F."));
    }
    let mut from = None;
    let mut to = Vec::new();
    let mut starttls = None;
    // `Url::query_pairs` would turn the + of `ops+cluster@example.com` into a space.
    for pair in url.query().unwrap_or_default().split('&').filter(|it| !it.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        match (name, decode(value).as_str()) {
            ("from", text) => from = Some(address(text)?),
            ("to", list) => to.extend(list.split(',').map(address).collect::<Result<Vec<_>, _>>()?),
            ("starttls", text @ ("true" | "false")) if url.scheme() == "smtp" => {
                starttls = Some(text == "true");
            }
            _ => {
                return Err(InvalidUrl::Part(
                    "has an invalid parameter. The parameters are to= and from=, and for smtp:// \
                     also starttls=true or starttls=false.",
                ));
            }
        }
    }
    let first =
        to.first().ok_or(InvalidUrl::Part("names no recipient. Add ?to=ADDRESS to the URL."))?;
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_ascii_lowercase();
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let (encryption, default_port) = match (url.scheme(), starttls.unwrap_or(!is_loopback)) {
        ("smtps", _) => (Encryption::Tls, 465),
        (_, true) => (Encryption::StartTls, 587),
        (_, false) => (Encryption::None, 25),
    };
    let login = login(url);
    let account = login.as_ref().and_then(|(user, _)| user.parse().ok());
    let from = from.or(account).unwrap_or_else(|| first.clone());
    Ok(MailServer { host, port: url.port().unwrap_or(default_port), encryption, login, from, to })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mail(url: &str) -> MailServer {
        match Destination::parse_list(url).unwrap().remove(0).protocol {
            Protocol::Smtp(server) => server,
            Protocol::Http(..) => panic!("{url} is a webhook"),
        }
    }

    #[test]
    fn url_selects_the_format() {
        let list = "https://a.test/x?y=1,2, https://hooks.slack.com/services/x\n\
            slack+https://chat.test/hooks/x,ntfy+http://n.test/topic/ \
            alertmanager+http://am.test:9093 alertmanager+http://am.test/am/api/v2/alerts \
            smtp://m.test?to=a@b.test,c@d.test";
        let parsed = Destination::parse_list(list).unwrap();
        let describe = |it: &Destination| match &it.protocol {
            Protocol::Http(_, url) => format!("{} {url}", it.name),
            Protocol::Smtp(server) => format!("{} {}", it.name, server.to.len()),
        };
        assert_eq!(
            parsed.iter().map(describe).collect::<Vec<_>>(),
            [
                "webhook-1 https://a.test/x?y=1,2",
                "slack-2 https://hooks.slack.com/services/x",
                "slack-3 https://chat.test/hooks/x",
                "ntfy-4 http://n.test/topic",
                "alertmanager-5 http://am.test:9093/api/v2/alerts",
                "alertmanager-6 http://am.test/am/api/v2/alerts",
                "mail-7 2",
            ]
        );
    }

    #[test]
    fn discord_is_recognized_by_its_host_and_teams_needs_its_prefix() {
        let hook = "https://discord.com/api/webhooks/1/x";
        let flow = "https://flows.test/invoke?sp=%2Ftriggers&sig=x";
        for (given, name, expected) in [
            (hook.to_owned(), "discord-1", format!("{hook}?wait=true")),
            (
                format!("discord+{hook}?wait=false&thread_id=7"),
                "discord-1",
                format!("{hook}?thread_id=7&wait=true"),
            ),
            (format!("{hook}/slack"), "slack-1", format!("{hook}/slack")),
            (format!("teams+{flow}"), "teams-1", flow.to_owned()),
            (flow.to_owned(), "webhook-1", flow.to_owned()),
        ] {
            let parsed = Destination::parse_list(&given).unwrap().remove(0);
            assert_eq!(parsed.name, name);
            assert!(matches!(parsed.protocol, Protocol::Http(_, url) if url.as_str() == expected));
        }
    }

    #[test]
    fn mail_is_encrypted_unless_it_stays_on_the_machine_or_that_is_switched_off() {
        for (server, options, encryption, port) in [
            ("smtp://m.test", "", Encryption::StartTls, 587),
            ("smtp://127.0.0.1.m.test:25", "", Encryption::StartTls, 25),
            ("smtp://m.test", "&starttls=false", Encryption::None, 25),
            ("smtp://[::1]", "", Encryption::None, 25),
            ("smtp://localhost", "&starttls=true", Encryption::StartTls, 587),
            ("smtps://localhost", "", Encryption::Tls, 465),
        ] {
            let parsed = mail(&format!("{server}?to=a@b.test{options}"));
            assert_eq!((parsed.encryption, parsed.port), (encryption, port), "{server}{options}");
        }
    }

    #[test]
    fn mail_is_sent_from_the_account_by_default() {
        let server = mail("smtp://bot@b.test:p%2Fw@m.test?to=ops+k8s@b.test");
        assert_eq!(server.login, Some(("bot@b.test".into(), "p/w".into())));
        assert_eq!(server.from.to_string(), "bot@b.test");
        assert_eq!(server.to[0].to_string(), "ops+k8s@b.test");
        assert_eq!(mail("smtp://m.test?to=a@b.test").from.to_string(), "a@b.test");
        assert_eq!(mail("smtp://m.test?to=a@b.test&from=c@b.test").from.to_string(), "c@b.test");
    }

    #[test]
    fn invalid_urls_are_refused_without_being_quoted() {
        let long = format!("https://a.test/{}", "canary".repeat(1000));
        for (list, expected) in [
            (" ", "from 1 to 8"),
            (&"https://a.test/canary ".repeat(9), "from 1 to 8"),
            ("https://a.test canary", "destination 2: expected a URL"),
            ("irc+https://a.test/canary", "expected a URL"),
            ("https://a.test/canary https://a.test/canary", "twice"),
            ("https://a.test/x#canary", "fragment"),
            ("ntfy+https://:canary@n.test/", "no topic"),
            ("smtp://u:canary/x@m.test?to=a@b.test", "percent-encoded"),
            ("smtp://u:1/canary@m.test?to=a@b.test", "has a path"),
            ("smtp://u:canary@m.test", "no recipient"),
            ("smtp://m.test?to=canary", "invalid e-mail address"),
            ("smtp://m.test?to=a@b.test%0D%0ABcc:canary@b.test", "invalid e-mail address"),
            ("smtp://m.test?to=a@b.test&canary=1", "invalid parameter"),
            ("smtps://m.test?to=a@b.test&starttls=false", "invalid parameter"),
            (&long, "longer than"),
        ] {
            let error = Destination::parse_list(list).err().unwrap().to_string();
            assert!(error.contains(expected) && !error.contains("canary"), "{list}: {error}");
        }
        for text in ["ntfy+https://n.test/t", "https://a.test https://b.test"] {
            assert_eq!(Heartbeat::parse(text).err(), Some(InvalidUrl::NotHttp));
        }
    }
}
