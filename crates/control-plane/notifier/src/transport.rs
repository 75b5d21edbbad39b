//! Delivers messages by HTTP and SMTP.

#[cfg(test)]
#[cfg(system_tests)]
mod tests;

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use kontiki_io::output::single_line;
use kontiki_outbound::{Proxies, Trust, direct, env_var};
use lettre::message::Mailbox;
use lettre::message::header::{ContentType, HeaderName, HeaderValue as MailHeader};
use lettre::transport::smtp::client::{Certificate, Tls, TlsParameters};
use lettre::transport::smtp::{self, authentication::Credentials};
use lettre::{AsyncSmtpTransport, AsyncTransport as _, Tokio1Executor};
use tokio::time::timeout;
use url::Url;

use crate::destination::{Encryption, MailServer, Protocol, login};
use crate::format::{self, Request};
use crate::message::clip;
use crate::{Config, Destination, Heartbeat, Message};

const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// The size limit for the text of an error. A mail server can send any text.
const MAX_ERROR_BYTES: usize = 300;

/// Why a delivery has failed. The text never contains a part of the URL, which holds credentials.
/// It never contains a webhook's response body either, because that may repeat the URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DeliveryError {
    /// The server has refused this message, but may accept other messages.
    #[error("the server refused the message: {0}")]
    Refused(String),
    #[error("{0}")]
    Unavailable(String),
    #[error("no response within {} s", DELIVERY_TIMEOUT.as_secs())]
    Timeout,
}

pub trait Transport: Sync {
    fn send(
        &self,
        config: &Config,
        destination: &Destination,
        messages: &[Message],
        now_ms: u64,
    ) -> impl Future<Output = Result<(), DeliveryError>> + Send;

    fn ping(
        &self,
        config: &Config,
        heartbeat: &Heartbeat,
    ) -> impl Future<Output = Result<(), DeliveryError>> + Send;
}

/// The real transport. Webhooks go through the proxies that the environment names.
pub struct Network;

impl Transport for Network {
    async fn send(
        &self,
        config: &Config,
        destination: &Destination,
        messages: &[Message],
        now_ms: u64,
    ) -> Result<(), DeliveryError> {
        match &destination.protocol {
            Protocol::Http(format, url) => {
                for request in format::requests(*format, &config.cluster, messages, now_ms) {
                    limited(call(config, Method::POST, url, request)).await?;
                }
            }
            Protocol::Smtp(server) => {
                for message in messages {
                    limited(mail(config, server, message)).await?;
                }
            }
        }
        Ok(())
    }

    async fn ping(&self, config: &Config, heartbeat: &Heartbeat) -> Result<(), DeliveryError> {
        let request = Request { headers: HeaderMap::new(), body: String::new() };
        limited(call(config, Method::GET, &heartbeat.0, request)).await
    }
}

async fn limited(
    delivery: impl Future<Output = Result<(), DeliveryError>>,
) -> Result<(), DeliveryError> {
    timeout(DELIVERY_TIMEOUT, delivery).await.unwrap_or(Err(DeliveryError::Timeout))
}

async fn call(
    config: &Config,
    method: Method,
    url: &Url,
    Request { mut headers, body }: Request,
) -> Result<(), DeliveryError> {
    if let Some((user, password)) = login(url) {
        let value = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
        headers.insert(AUTHORIZATION, HeaderValue::try_from(value).expect("base64 is valid"));
    }
    let trust = config.ca_bundle.as_deref().map_or(Ok(Trust::System), Trust::system_and);
    let trust = trust.map_err(|error| DeliveryError::Unavailable(error.to_string()))?;
    let proxies = Proxies::new(env_var);
    let response = direct::send(method, url, &trust, &proxies, headers, body.into()).await;
    // Hide the host name in errors, because some services give each webhook a secret host name.
    let host = url.host_str().unwrap_or_default();
    let failed = |error: kontiki_outbound::Error| {
        DeliveryError::Unavailable(without(&error.to_string(), &[(host, "HOST")]))
    };
    match response.map_err(failed)?.status() {
        status if status.is_success() => Ok(()),
        status if status.is_redirection() => Err(DeliveryError::Unavailable(format!(
            "the server responded with {status}, and redirects are not followed"
        ))),
        status if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS => {
            Err(DeliveryError::Refused(status.to_string()))
        }
        status => Err(DeliveryError::Unavailable(format!("the server responded with {status}"))),
    }
}

async fn mail(
    config: &Config,
    server: &MailServer,
    message: &Message,
) -> Result<(), DeliveryError> {
    // This header asks recipients not to send out-of-office replies (RFC 3834).
    let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
    let mut builder = lettre::Message::builder()
        .from(Mailbox::new(Some("Kontiki".into()), server.from.clone()))
        // Break up `=?`. A mail program would otherwise decode users' text as an encoded word (RFC
        // 2047).
        .subject(message.title(&config.cluster).replace("=?", "= ?"))
        .message_id(None)
        .header(ContentType::TEXT_PLAIN)
        .raw_header(MailHeader::new(automatic, "auto-generated".into()));
    for recipient in &server.to {
        builder = builder.to(Mailbox::new(None, recipient.clone()));
    }
    let mail = builder.body(message.text());
    let mail = mail.map_err(|error| DeliveryError::Refused(error.to_string()))?;
    let sent = async { mailer(config, server)?.send(mail).await };
    sent.await.map(drop).map_err(|error| {
        let (user, password) = server.login.clone().unwrap_or_default();
        let parts = [(&*password, "PASSWORD"), (&*user, "USER"), (&*server.host, "HOST")];
        let text = without(&error.to_string(), &parts);
        if error.is_permanent() {
            DeliveryError::Refused(text)
        } else {
            DeliveryError::Unavailable(text)
        }
    })
}

fn mailer(
    config: &Config,
    server: &MailServer,
) -> Result<AsyncSmtpTransport<Tokio1Executor>, smtp::Error> {
    let parameters = || {
        let mut parameters = TlsParameters::builder(server.host.clone());
        if let Some(pem) = &config.ca_bundle {
            parameters = parameters.add_root_certificate(Certificate::from_pem(pem.as_bytes())?);
        }
        parameters.build()
    };
    let tls = match server.encryption {
        Encryption::None => Tls::None,
        Encryption::StartTls => Tls::Required(parameters()?),
        Encryption::Tls => Tls::Wrapper(parameters()?),
    };
    let builder = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(&server.host);
    let mut builder = builder.port(server.port).tls(tls);
    if let Some((user, password)) = server.login.clone() {
        builder = builder.credentials(Credentials::new(user, password));
    }
    Ok(builder.build())
}

/// Puts an error's text on one line, and hides secrets in it. `parts` pairs each secret with its
/// placeholder.
fn without(text: &str, parts: &[(&str, &str)]) -> String {
    let parts = parts.iter().filter(|(part, _)| !part.is_empty());
    let text = parts.fold(text.to_owned(), |text, (part, name)| text.replace(part, name));
    clip(&single_line(&text), MAX_ERROR_BYTES)
}
