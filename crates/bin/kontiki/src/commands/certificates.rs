//! `kontiki certificates`: shows when certificates expire, revokes them, and rotates the cluster's
//! CAs.
//!
//! A rotation has three steps (`kontiki_pki::rotation`). Each step begins when all machines have
//! adopted the previous one. `rotate` takes the first two steps. The third step locks out every
//! credential that was not renewed, so it needs `--retire`.

pub(super) mod revoke;

use std::time::Duration;

use anyhow::{Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Subcommand;
use kontiki_base::retry::Policy;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::{grpc, kubeconfig};
use kontiki_io::format::FormatArgs;
use kontiki_io::output::Progress;
use kontiki_io::{files, output};
use kontiki_join::renewal;
use kontiki_pki::{CertKeyPair, elliptic};
use kontiki_proto::cluster::{
    GetCertificatesRequest, GetCertificatesResponse, RenewCertificateRequest,
    RotateAuthoritiesRequest,
};
use serde_json::json;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show when each replica's certificates expire, and which machines have not adopted new CAs
    /// yet
    Status {
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Renew the administrator's key and certificate, and the trusted CAs in this kubeconfig
    Renew,
    /// Revoke all certificates that a node, gateway or user has now, and close their connections
    Revoke {
        /// Whether a node, a gateway or a user holds the certificates
        #[arg(value_name = "KIND")]
        holder: revoke::Holder,
        /// The name of the node, gateway or user
        name: String,
    },
    /// List the revoked nodes, gateways and users
    Revocations {
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Replace the certificate authorities, all certificates and the key of ServiceAccount tokens,
    /// and renew this kubeconfig
    Rotate {
        /// The last step: stop trusting the old keys. Certificates and tokens that they signed, for
        /// instance in copied kubeconfigs, no longer work, and all join tokens are deleted
        #[arg(long)]
        retire: bool,
        /// Seconds to wait for all machines to adopt each step. After a timeout, run the command
        /// again to resume the rotation
        #[arg(long, default_value_t = 300)]
        wait: u64,
        /// Do not wait for unreachable machines. They will have to join again
        #[arg(long)]
        force: bool,
    },
}

pub async fn run(args: Args) -> Result<()> {
    let kubeconfig = &args.kubeconfig;
    match args.action {
        Action::Status { format } if format.is_document() => {
            format.print(&to_json(&status(kubeconfig).await?))?
        }
        Action::Status { .. } => print(&status(kubeconfig).await?),
        Action::Renew => {
            renew(kubeconfig, KeyChange::IfPossible).await?;
            let files = kubeconfig.files();
            let files: Vec<_> = files.iter().map(|path| path.to_string_lossy()).collect();
            println!("Renewed {}", files.join(", "));
        }
        Action::Revoke { holder, name } => revoke::revoke(kubeconfig, holder, &name).await?,
        Action::Revocations { format } => revoke::list(kubeconfig, format).await?,
        Action::Rotate { retire, wait, force } => {
            let wait = Duration::from_secs(wait);
            let last = status(kubeconfig).await?.step;
            match (retire, last.as_str()) {
                (true, "sign" | "retire") => step(kubeconfig, "retire", &last, wait, force).await?,
                (true, _) => {
                    bail!(
                        "there are no old keys to retire. Run `kontiki certificates rotate` first."
                    )
                }
                (false, "trust" | "sign") => step(kubeconfig, "sign", &last, wait, force).await?,
                (false, _) => {
                    step(kubeconfig, "trust", &last, wait, force).await?;
                    step(kubeconfig, "sign", "trust", wait, force).await?;
                }
            }
            if retire {
                println!(
                    "\nAll join tokens were deleted. Kubeconfigs that were renewed since the \
                     rotation began still work.\n\
                     If one of them may have leaked, run `kontiki certificates revoke user \
                     kubernetes-admin`."
                );
                return Ok(());
            }
            println!(
                "\nRenew all other kubeconfigs (`kontiki certificates renew`), and restart the pods that use the API.\n\
                 Then stop trusting the old keys: `kontiki certificates rotate --retire`."
            );
            if n_token_keys(kubeconfig).await == Some(1) {
                println!(
                    "Warning: the ServiceAccount token key was not replaced, because a replica runs an older version. Rotate \
                     again after the upgrade."
                );
            }
        }
    }
    Ok(())
}

/// The number of keys that verify ServiceAccount tokens; `None` if the request fails.
async fn n_token_keys(kubeconfig: &KubeconfigArgs) -> Option<usize> {
    let client = kubeconfig.api_client().await.ok()?;
    let jwks = client.get("/openid/v1/jwks").await.ok()?.json().ok()?;
    Some(jwks["keys"].as_array()?.len())
}

async fn status(kubeconfig: &KubeconfigArgs) -> Result<GetCertificatesResponse> {
    let mut cluster = kubeconfig.cluster_client().await?;
    grpc::call(cluster.get_certificates(GetCertificatesRequest {})).await
}

/// Takes one step of a rotation. It waits until all machines have adopted the previous step
/// `after`, takes the step `name`, and waits until they have adopted that too. If `name` equals
/// `after`, an earlier command has already taken the step and timed out, so this one only waits.
async fn step(
    kubeconfig: &KubeconfigArgs,
    name: &str,
    after: &str,
    wait: Duration,
    force: bool,
) -> Result<()> {
    let mut progress = Progress::default();
    progress.begin(name);
    let mut taken = name == after;
    let mut pending = Vec::new();
    let mut attempts = Policy::within(wait, POLL_INTERVAL).start();
    while attempts.next().await {
        pending = match status(kubeconfig).await {
            Ok(status) if !taken && (status.behind.is_empty() || force) => {
                let mut cluster = kubeconfig.cluster_client().await?;
                let after = after.to_owned();
                let request = RotateAuthoritiesRequest { after, force };
                grpc::call(cluster.rotate_authorities(request)).await?;
                taken = true;
                vec!["all machines".to_owned()]
            }
            Ok(status) if taken && status.step != name => vec!["the connected replica".into()],
            Ok(status) => status.behind,
            Err(error) => vec![format!("{error:#}")],
        };
        // Renew before reconnecting, because the server may already present a certificate of the
        // new CA.
        if taken && let Err(error) = renew(kubeconfig, KeyChange::IfPossible).await {
            pending = vec![format!("this kubeconfig ({error:#})")];
        } else if taken && (pending.is_empty() || force) {
            progress.end("adopted by all machines");
            return Ok(());
        }
    }
    bail!(
        "still waiting for {}. Check the progress with `kontiki certificates status`, then run the \
         same command again to continue.",
        pending.join(", ")
    )
}

/// Whether a renewal replaces the kubeconfig's private key, which all copies of the kubeconfig
/// share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyChange {
    IfPossible,
    Required,
}

/// Renews the certificate and the trusted CAs in the kubeconfig.
async fn renew(kubeconfig: &KubeconfigArgs, key_change: KeyChange) -> Result<()> {
    let client_config = kubeconfig.load_with_failover().await?;
    let Some(pair) = &client_config.identity else {
        bail!("the kubeconfig has no client certificate");
    };
    let old_key = embedded_key(kubeconfig, pair)?;
    let key_pem = match (&old_key, key_change) {
        (Some(_), _) => kontiki_pki::generate_key()?,
        (None, KeyChange::IfPossible) => pair.key_pem.clone(),
        (None, KeyChange::Required) => bail!(
            "the private key is not embedded in the kubeconfig (client-key-data), or is shared by \
             several users"
        ),
    };
    let request = RenewCertificateRequest {
        csr_pem: kontiki_pki::request_for(&key_pem)?,
        ca_digest: kontiki_pki::bundle_digest(&client_config.ca_pem),
    };
    let response = renewal::request_renewal(grpc::channel(&client_config).await?, request).await?;
    let ca_pem = &response.ca_pem;
    let cert_pem = &response.certificate_pem;
    let Some(old_key) = old_key else {
        return kubeconfig::replace(&kubeconfig.files(), &client_config, ca_pem, cert_pem);
    };
    let changes = [
        (&*client_config.ca_pem, &**ca_pem),
        (&pair.cert_pem, cert_pem),
        (&old_key, &elliptic::for_kubeconfig(&key_pem)),
    ];
    kubeconfig::replace_data(&kubeconfig.files(), &changes)
}

/// The key as it is embedded in the kubeconfig; `None` if it is not embedded, or is shared with
/// another certificate.
fn embedded_key(kubeconfig: &KubeconfigArgs, pair: &CertKeyPair) -> Result<Option<String>> {
    let paths = kubeconfig.files();
    let text = paths.iter().map(|path| files::read(path)).collect::<Result<String>>()?;
    let count = |pem: &str| text.matches(&STANDARD.encode(pem)).count();
    let forms = [elliptic::for_kubeconfig(&pair.key_pem), pair.key_pem.clone()];
    let n_certs = count(&pair.cert_pem);
    let is_unshared = |key: &String| n_certs > 0 && count(key) == n_certs;
    Ok(forms.into_iter().find(is_unshared))
}

fn to_json(status: &GetCertificatesResponse) -> serde_json::Value {
    let replicas = status.replicas.iter().map(|replica| {
        let expiry = replica.certificates.iter();
        json!({
            "id": replica.replica_id,
            "error": replica.error,
            "caDigest": replica.ca_digest,
            "expiresUnixS": expiry.map(|it| (it.name.clone(), it.expires_unix_s.into()))
                .collect::<serde_json::Map<_, _>>(),
        })
    });
    json!({
        "step": status.step,
        "behind": status.behind,
        "replicas": replicas.collect::<Vec<_>>(),
    })
}

fn print(status: &GetCertificatesResponse) {
    let mut rows = Vec::new();
    for replica in &status.replicas {
        let id = replica.replica_id.to_string();
        if !replica.error.is_empty() {
            rows.push(vec![id, "-".into(), replica.error.clone()]);
            continue;
        }
        for certificate in &replica.certificates {
            let expiry = chrono::DateTime::from_timestamp(certificate.expires_unix_s, 0)
                .map(|it| it.format("%Y-%m-%d").to_string());
            rows.push(vec![id.clone(), certificate.name.clone(), expiry.unwrap_or_default()]);
        }
    }
    output::table(&["REPLICA", "CERTIFICATE", "EXPIRES"], &rows);
    match status.step.as_str() {
        "" => {}
        "retire" => println!("\nThe certificate authorities were rotated."),
        step => println!("\nA rotation is in progress. Its last step was {step:?}."),
    }
    if !status.behind.is_empty() {
        println!("Still waiting for: {}", status.behind.join(", "));
    }
}
