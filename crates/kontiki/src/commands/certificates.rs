//! `kontiki certificates`: shows when certificates expire, and rotates the cluster's authorities.
//!
//! A rotation is three steps (`server/authority/rotation.rs`), each taken once everybody follows the last. The first two are one
//! command; the last locks out whatever was not renewed, so it is asked for by name.

use std::time::Duration;

use anyhow::{Result, bail};
use clap::Subcommand;
use kontiki_proto::cluster::{
    GetCertificatesRequest, GetCertificatesResponse, RenewCertificateRequest,
    RotateAuthoritiesRequest,
};
use serde_json::json;

use crate::kubeconfig::Which;
use crate::output::Steps;
use crate::{client, kubeconfig, output, pki, renewal};

/// Between two looks at who follows.
const POLL: Duration = Duration::from_millis(500);

/// Show certificates, renew that of a kubeconfig, replace the cluster's certificate authorities.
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
    /// Renew the administrator's certificate and the trusted authorities in this kubeconfig
    Renew,
    /// Replace the certificate authorities and all certificates, without interruption, and renew this kubeconfig
    Rotate {
        /// The last step: stop trusting the old authorities. Certificates that they signed, for instance in copied kubeconfigs,
        /// no longer work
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
            match as_json {
                true => output::json(&to_json(&status)),
                false => print(&status),
            }
        }
        Action::Renew => {
            renew(which).await?;
            let files = which.files();
            let files: Vec<String> = files.iter().map(|it| it.display().to_string()).collect();
            println!("{} is renewed", files.join(", "));
        }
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
            if !retire {
                println!(
                    "\nRenew each other kubeconfig (`kontiki certificates renew`), and make join tokens anew.\n\
                     Then forget the old authorities: `kontiki certificates rotate --retire`."
                );
            }
        }
    }
    Ok(())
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
        if taken && let Err(error) = renew(which).await {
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

/// Brings a kubeconfig in line with the authorities.
async fn renew(which: &Which) -> Result<()> {
    let access = which.serving_access().await?;
    let Some(pair) = &access.identity else {
        bail!("the kubeconfig holds no client certificate");
    };
    let request = RenewCertificateRequest {
        csr_pem: pki::request_for(&pair.key_pem)?,
        ca_digest: renewal::digest(&access.ca_pem),
    };
    let answer = renewal::ask(client::channel(&access).await?, request).await?;
    kubeconfig::replace(
        &which.files(),
        &access,
        &answer.ca_pem,
        &answer.certificate_pem,
    )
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
