//! The settings for connecting to one API server, and their translation to `kube-client`, which
//! sets up TLS and runs credential plugins.

use std::fmt;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use http::header::AUTHORIZATION;
use http::{HeaderMap, Request, Uri};
use kontiki_base::limits::HANDSHAKE_TIMEOUT;
use kontiki_pki::CertKeyPair;
use kube_client::client::middleware::AuthLayer;
use kube_client::client::{AuthError, ConfigExt as _};
use kube_client::config::ExecConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tower::{Layer as _, ServiceExt as _};

use crate::kubeconfig::has_own_authority;

/// The message with which `kube-client` panics if a plugin's token is not a valid header value. The
/// panic is caught and turned into an error, so a panic hook should not report it.
pub const MALFORMED_TOKEN_PANIC: &str = "token is not valid header";

/// The address of an API server, how to verify it, and the client's credentials.
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// `https://host:port`, optionally followed by a path.
    pub server: String,
    /// The authorities that may have signed the server's certificate. If empty, the system's roots
    /// are used.
    pub ca_pem: String,
    /// The client certificate.
    pub identity: Option<CertKeyPair>,
    /// The bearer token.
    pub token: Option<String>,
    pub options: ConnectOptions,
}

/// The less common settings of a kubeconfig's context.
#[derive(Debug, Clone, Default)]
pub struct ConnectOptions {
    pub(crate) skips_tls_verification: bool,
    pub(crate) tls_server_name: Option<String>,
    pub(crate) proxy: Option<Uri>,
    pub(crate) plugin: Option<Arc<Plugin>>,
    /// The `Impersonate-*` headers.
    pub(crate) impersonation: HeaderMap,
    /// The `--name` of the local cluster that the context belongs to.
    pub(crate) local_name: Option<String>,
}

/// A credential plugin (`exec`) that has been run, by the kind of credential that it returned.
pub(crate) enum Plugin {
    /// The layer runs the plugin again when the token expires.
    Token(AuthLayer),
    /// `kube-client` does not expose the certificate, so the TLS config that contains it is kept.
    Certificate(ExecConfig, rustls::ClientConfig),
}

impl fmt::Debug for Plugin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plugin").finish_non_exhaustive()
    }
}

impl ClientConfig {
    /// `host:port` of the server.
    pub fn endpoint(&self) -> &str {
        let address = self.server.trim_start_matches("https://");
        address.split('/').next().unwrap_or(address)
    }

    /// The path of the server's URL, which precedes that of every request. It is usually empty.
    pub fn base_path(&self) -> &str {
        self.server.trim_start_matches("https://")[self.endpoint().len()..].trim_end_matches('/')
    }

    /// The server's host name or IP address, without brackets.
    pub(crate) fn host(&self) -> &str {
        let endpoint = self.endpoint();
        endpoint.rsplit_once(':').map_or(endpoint, |(host, _)| host).trim_matches(['[', ']'])
    }

    /// The same settings for another `host:port`.
    pub fn at(&self, endpoint: &str) -> Self {
        Self { server: format!("https://{endpoint}"), ..self.clone() }
    }

    /// The same server, with this token as the only credential and without impersonation.
    pub fn with_token(&self, token: &str) -> Self {
        let mut config = self.clone();
        (config.identity, config.options.plugin) = (None, None);
        config.options.impersonation.clear();
        config.token = Some(token.to_owned());
        config
    }

    /// Whether the server has an address of the kind that `kontiki up` uses.
    pub(crate) fn is_local(&self) -> bool {
        self.endpoint().starts_with("127.")
    }

    /// The headers that say who makes a request, over REST and gRPC alike: the token and the
    /// impersonation.
    pub fn auth_headers(&self) -> Result<HeaderMap> {
        let mut headers = self.options.impersonation.clone();
        if let Some(token) = &self.token {
            let value =
                format!("Bearer {token}").parse().context("the kubeconfig's token is malformed")?;
            headers.insert(AUTHORIZATION, value);
        }
        Ok(headers)
    }

    /// The error message for a server that cannot be reached.
    pub(crate) fn unreachable_hint(&self) -> String {
        let advice = match &self.options.proxy {
            Some(proxy) => format!(" through the proxy {}", proxy.host().unwrap_or_default()),
            None if self.is_local() && has_own_authority(&self.ca_pem) => {
                let name = self.options.local_name.as_ref();
                let flag = name.map_or_else(String::new, |name| format!(" --name {name}"));
                format!(" (run `kontiki start{flag}` to restart a local cluster)")
            }
            None => String::new(),
        };
        format!("no API server answers at {}{advice}", self.endpoint())
    }

    /// The equivalent config of `kube-client`, without a token: requests carry that themselves.
    pub(crate) fn to_kube(&self) -> Result<kube_client::Config> {
        let mut config = kube_client::Config::new(self.server.parse()?);
        if !self.ca_pem.is_empty() {
            let roots = CertificateDer::pem_slice_iter(self.ca_pem.as_bytes())
                .map(|cert| Ok(cert?.to_vec()))
                .collect::<Result<_>>();
            config.root_cert = Some(roots.context("malformed certificate authority")?);
        }
        if let Some(pair) = &self.identity {
            config.auth_info.client_certificate_data = Some(STANDARD.encode(&pair.cert_pem));
            config.auth_info.client_key_data = Some(STANDARD.encode(&pair.key_pem).into());
        }
        if let Some(Plugin::Certificate(plugin, _)) = self.options.plugin.as_deref() {
            config.auth_info.exec = Some(plugin.clone());
        }
        let options = &self.options;
        config.accept_invalid_certs = options.skips_tls_verification;
        config.tls_server_name = options.tls_server_name.clone();
        config.proxy_url = options.proxy.clone();
        config.connect_timeout = Some(HANDSHAKE_TIMEOUT);
        // Commands report a failure at once, and callers that poll have their own timeouts.
        config.default_retry = false;
        Ok(config)
    }

    pub(crate) fn tls_config(&self) -> Result<rustls::ClientConfig> {
        match self.options.plugin.as_deref() {
            Some(Plugin::Certificate(_, tls)) => Ok(tls.clone()),
            _ => self.to_kube()?.rustls_client_config().map_err(sanitize),
        }
    }

    /// Runs a credential plugin, and adds the token or certificate that it returns.
    pub(crate) async fn with_exec_plugin(mut self, plugin: ExecConfig) -> Result<Self> {
        let command = plugin.command.clone().unwrap_or_default();
        let failed = || format!("the credential plugin {command:?} failed");
        let mut config = self.to_kube()?;
        config.auth_info.exec = Some(plugin.clone());
        // The plugin blocks, possibly on a prompt. The task also contains `MALFORMED_TOKEN_PANIC`.
        let run = tokio::task::spawn_blocking(move || {
            Ok(match config.auth_layer()? {
                Some(layer) => Plugin::Token(layer),
                None => Plugin::Certificate(plugin, config.rustls_client_config()?),
            })
        });
        let plugin = match run.await {
            Ok(plugin) => plugin.map_err(sanitize),
            Err(_panic) => Err(anyhow!("the plugin's token is not a valid HTTP header value")),
        };
        self.options.plugin = Some(Arc::new(plugin.with_context(failed)?));
        let request = self.authorize(Request::new(String::new())).await?;
        if let Some(header) = request.headers().get(AUTHORIZATION) {
            self.token = header.to_str()?.strip_prefix("Bearer ").map(str::to_owned);
        }
        Ok(self)
    }

    /// Sets the credential plugin's current token on a request, if there is such a plugin.
    pub(crate) async fn authorize<B>(&self, request: Request<B>) -> Result<Request<B>>
    where
        B: hyper::body::Body + Send + 'static,
    {
        let Some(Plugin::Token(layer)) = self.options.plugin.as_deref() else {
            return Ok(request);
        };
        match pass_through(layer, request).await {
            Ok(response) => Ok(response.into_body()),
            Err(error) => Err(match error.downcast::<AuthError>() {
                Ok(error) => sanitize(kube_client::Error::Auth(*error)),
                Err(other) => anyhow!("{other}"),
            }
            .context("the credential plugin failed to refresh its token")),
        }
    }
}

/// Sends a request through the layer to a service that hands it back, which is the only way to get
/// at a plugin's token.
fn pass_through<B>(
    layer: &AuthLayer,
    request: Request<B>,
) -> BoxFuture<'static, Result<http::Response<Request<B>>, tower::BoxError>>
where
    B: hyper::body::Body + Send + 'static,
{
    let echo = tower::service_fn(|request: Request<B>| {
        std::future::ready(Ok::<_, tower::BoxError>(http::Response::new(request)))
    });
    Box::pin(layer.layer(echo).oneshot(request))
}

/// Converts an error of `kube-client`. Those about a plugin would quote its output, which may
/// contain a credential.
pub(crate) fn sanitize(error: kube_client::Error) -> anyhow::Error {
    match error {
        kube_client::Error::Auth(AuthError::AuthExecRun { out, .. }) => {
            anyhow!("the plugin ended with {}", out.status)
        }
        kube_client::Error::Auth(AuthError::AuthExecParse(_)) => {
            anyhow!("the plugin's output is not an ExecCredential")
        }
        // The text of each error already includes its cause.
        kube_client::Error::Auth(other) => anyhow!("{other}"),
        other => anyhow!("{other}"),
    }
}
