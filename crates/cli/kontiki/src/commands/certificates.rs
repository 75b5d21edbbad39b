//! `kontiki certificates`: shows when certificates expire, revokes them, and rotates the cluster's authorities.
//!
//! A rotation is three steps (`server/authority/rotation.rs`), each taken once everybody follows the last. The first two are one
//! command; the last locks out whatever was not renewed, so it is asked for by name.

mod revoke;

use std::time::Duration;

use anyhow::{Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Subcommand;
use kontiki_proto::cluster::{
    GetCertificatesRequest, GetCertificatesResponse, RenewCertificateRequest,
    RotateAuthoritiesRequest,
};
use serde_json::json;

use crate::kubeconfig::Which;
use crate::output::Steps;
use crate::pki::{Pair, elliptic};
use crate::{client, files, https, kubeconfig, output, pki, renewal};

/// Between two looks at who follows.
const POLL: Duration = Duration::from_millis(500);

/// Show certificates, renew that of a kubeconfig, revoke certificates, replace the cluster's certificate authorities.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    which: Which,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show when each replica's certificates expire, and which machines have not adopted new authorities yet
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Renew the administrator's key and certificate, and the trusted authorities in this kubeconfig
    Renew,
    /// Revoke all certificates that a node, gateway or user has now, and close their connections
    Revoke {
        /// The kind of holder
        #[arg(value_name = "KIND")]
        holder: revoke::Holder,
        /// The holder's name
        name: String,
    },
    /// List the revoked nodes, gateways and users
    Revocations {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Replace the certificate authorities, all certificates and the key of ServiceAccount tokens, and renew this kubeconfig
    Rotate {
        /// The last step: stop trusting the old keys. Certificates and tokens that they signed, for instance in copied
        /// kubeconfigs, no longer work, and all join tokens are deleted
        #[arg(long)]
        retire: bool,
        /// Seconds to wait for all machines to follow a step; the rotation can be continued later
        #[arg(long, default_value_t = 300)]
        wait: u64,
        /// Do not wait for machines that are unreachable: they have to join again
        #[arg(long)]
        force: bool,
    },
}

/// Asks and prints.
pub async fn run(args: Args) -> Result<()> {
    let which = &args.which;
    match args.action {
        Action::Status { json: as_json } => {
            let status = status(which).await?;
            if as_json {
                output::json(&to_json(&status))
            } else {
                print(&status)
            }
        }
        Action::Renew => {
            renew(which, KeyChange::IfPossible).await?;
            let files = which.files();
            let files: Vec<String> = files.iter().map(|it| it.display().to_string()).collect();
            println!("{} is renewed", files.join(", "));
        }
        Action::Revoke { holder, name } => revoke::revoke(which, holder, &name).await?,
        Action::Revocations { json } => revoke::list(which, json).await?,
        Action::Rotate {
            retire,
            wait,
            force,
        } => {
            let wait = Duration::from_secs(wait);
            let last = status(which).await?.step;
            match (retire, last.as_str()) {
                (true, "sign" | "retire") => step(which, "retire", &last, wait, force).await?,
                (true, _) => {
                    bail!("no rotation is ready for that; begin with `kontiki certificates rotate`")
                }
                (false, "trust" | "sign") => step(which, "sign", &last, wait, force).await?,
                (false, _) => {
                    step(which, "trust", &last, wait, force).await?;
                    step(which, "sign", "trust", wait, force).await?;
                }
            }
            if retire {
                println!(
                    "\nJoin tokens are deleted. Kubeconfigs that were renewed since the rotation began still work; if a \
                     leaked one may be\namong them, run `kontiki certificates revoke user kubernetes-admin`."
                );
                return Ok(());
            }
            println!(
                "\nRenew each other kubeconfig (`kontiki certificates renew`), and restart the pods that use the API.\n\
                 Then stop trusting the old keys: `kontiki certificates rotate --retire`."
            );
            if n_token_keys(which).await == Some(1) {
                println!(
                    "Warning: the key of ServiceAccount tokens stays, because a replica runs an earlier release. Rotate \
                     again after the upgrade."
                );
            }
        }
    }
    Ok(())
}

/// The number of keys that verify ServiceAccount tokens; `None` if the server does not tell.
async fn n_token_keys(which: &Which) -> Option<usize> {
    let client = https::Client::new(which.serving_access().await.ok()?).ok()?;
    let jwks = client.get("/openid/v1/jwks").await.ok()?.json().ok()?;
    Some(jwks["keys"].as_array()?.len())
}

async fn status(which: &Which) -> Result<GetCertificatesResponse> {
    let mut cluster = client::cluster(&which.serving_access().await?).await?;
    let answer = cluster.get_certificates(GetCertificatesRequest {}).await;
    Ok(answer.map_err(client::refused)?.into_inner())
}

/// Takes the step `name` when all follow the step `after`, and waits until all follow this one. If both are the same, an earlier
/// command has taken the step and given up waiting.
async fn step(which: &Which, name: &str, after: &str, wait: Duration, force: bool) -> Result<()> {
    let deadline = tokio::time::Instant::now() + wait;
    let mut steps = Steps::default();
    steps.begin(name);
    let mut taken = name == after;
    loop {
        let mut left = match status(which).await {
            Ok(status) if !taken && (status.behind.is_empty() || force) => {
                let mut cluster = client::cluster(&which.serving_access().await?).await?;
                let after = after.to_owned();
                let request = RotateAuthoritiesRequest { after, force };
                cluster
                    .rotate_authorities(request)
                    .await
                    .map_err(client::refused)?;
                taken = true;
                vec!["everybody".to_owned()]
            }
            Ok(status) if taken && status.step != name => vec!["the replica that was asked".into()],
            Ok(status) => status.behind,
            Err(error) => vec![format!("{error:#}")],
        };
        // Before the next connection: it may meet a certificate of the new authorities.
        if taken && let Err(error) = renew(which, KeyChange::IfPossible).await {
            left = vec![format!("this kubeconfig ({error:#})")];
        } else if taken && (left.is_empty() || force) {
            steps.end("all follow");
            return Ok(());
        }
        if tokio::time::Instant::now() >= deadline {
            bail!(
                "still waiting for {}; see `kontiki certificates status`, then continue with the same command",
                left.join(", ")
            );
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Whether a renewal replaces the kubeconfig's private key, which all copies of the kubeconfig share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyChange {
    IfPossible,
    Required,
}

/// Brings a kubeconfig in line with the authorities.
async fn renew(which: &Which, key_change: KeyChange) -> Result<()> {
    let access = which.serving_access().await?;
    let Some(pair) = &access.identity else {
        bail!("the kubeconfig holds no client certificate");
    };
    let old_key = embedded_key(which, pair)?;
    let key_pem = match (&old_key, key_change) {
        (Some(_), _) => pki::generate_key()?,
        (None, KeyChange::IfPossible) => pair.key_pem.clone(),
        (None, KeyChange::Required) => bail!(
            "the key is not in the kubeconfig itself (client-key-data), or is shared by several users"
        ),
    };
    let request = RenewCertificateRequest {
        csr_pem: pki::request_for(&key_pem)?,
        ca_digest: renewal::digest(&access.ca_pem),
    };
    let answer = renewal::ask(client::channel(&access).await?, request).await?;
    let (ca_pem, cert_pem) = (&answer.ca_pem, &answer.certificate_pem);
    let Some(old_key) = old_key else {
        return kubeconfig::replace(&which.files(), &access, ca_pem, cert_pem);
    };
    let changes = [
        (&*access.ca_pem, &**ca_pem),
        (&pair.cert_pem, cert_pem),
        (&old_key, &elliptic::for_kubeconfig(&key_pem)),
    ];
    kubeconfig::replace_data(&which.files(), &changes)
}

/// The key as the kubeconfig's files contain it; `None` if they don't, or use it with another certificate too.
fn embedded_key(which: &Which, pair: &Pair) -> Result<Option<String>> {
    let texts = which.files().into_iter().map(|path| files::read(&path));
    let text = texts.collect::<Result<String>>()?;
    let count = |pem: &str| text.matches(&STANDARD.encode(pem)).count();
    let forms = [
        elliptic::for_kubeconfig(&pair.key_pem),
        pair.key_pem.clone(),
    ];
    let n_certs = count(&pair.cert_pem);
    Ok(forms
        .into_iter()
        .find(|key| n_certs > 0 && count(key) == n_certs))
}

fn to_json(status: &GetCertificatesResponse) -> serde_json::Value {
    let replicas = status.replicas.iter().map(|replica| {
        let ends = replica.certificates.iter();
        json!({
            "id": replica.replica_id,
            "error": replica.error,
            "caDigest": replica.ca_digest,
            "expiresUnixS": ends.map(|it| (it.name.clone(), it.expires_unix_s.into()))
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
            let ends = chrono::DateTime::from_timestamp(certificate.expires_unix_s, 0);
            let ends = ends.map(|it| it.format("%Y-%m-%d").to_string());
            rows.push(vec![
                id.clone(),
                certificate.name.clone(),
                ends.unwrap_or_default(),
            ]);
        }
    }
    output::table(&["REPLICA", "CERTIFICATE", "ENDS"], &rows);
    match status.step.as_str() {
        "" => {}
        "retire" => println!("\nThe authorities were rotated."),
        step => println!("\nThe authorities rotate; last step: {step}."),
    }
    if !status.behind.is_empty() {
        println!("Not following yet: {}", status.behind.join(", "));
    }
}
