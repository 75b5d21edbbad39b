//! `kontiki certificates revoke` revokes the client certificates of a node, a gateway or a user.
//! `kontiki certificates revocations` lists what has been revoked.

use anyhow::{Context as _, Result, bail};
use kontiki_apimachinery::certificates::GATEWAY_PREFIX;
use kontiki_apimachinery::names;
use kontiki_apiserver::authn::revocation::NODE_PREFIX;
use kontiki_client::grpc;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_io::format::FormatArgs;
use kontiki_io::output;
use kontiki_pki::Subject;
use kontiki_proto::cluster::revocation_service_client::RevocationServiceClient;
use kontiki_proto::cluster::{ListRevocationsRequest, RevokeRequest};
use serde_json::json;

use super::KeyChange;

/// The kinds of holders of client certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Holder {
    /// A node, by the name of its Node object
    Node,
    /// A gateway, by its --name
    Gateway,
    /// A user, by the certificate's common name; administrator kubeconfigs use kubernetes-admin
    User,
}

impl Holder {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Gateway => "gateway",
            Self::User => "user",
        }
    }

    /// The prefix of the common name in this holder's certificates.
    const fn prefix(self) -> &'static str {
        match self {
            Self::Node => NODE_PREFIX,
            Self::Gateway => GATEWAY_PREFIX,
            Self::User => "",
        }
    }

    fn split(common_name: &str) -> (Self, &str) {
        [Self::Node, Self::Gateway]
            .into_iter()
            .find_map(|holder| Some((holder, common_name.strip_prefix(holder.prefix())?)))
            .unwrap_or((Self::User, common_name))
    }
}

/// Revokes the certificates of a holder, and prints the remaining manual steps.
pub async fn revoke(kubeconfig: &KubeconfigArgs, holder: Holder, name: &str) -> Result<()> {
    let kind = holder.as_str();
    if holder != Holder::User
        && let Some(reason) = names::dns1123_subdomain(name).into_iter().next()
    {
        bail!("invalid {kind} name {name:?}: {reason}");
    }
    if name.starts_with("system:serviceaccount:") {
        bail!(
            "ServiceAccounts have tokens, not certificates. To invalidate the tokens, delete the \
             ServiceAccount."
        );
    }
    let common_name = format!("{}{name}", holder.prefix());
    let keep_own_key = own_name(kubeconfig).await?.as_ref() == Some(&common_name);
    if keep_own_key {
        // The user revokes their own name. Replace the key of this kubeconfig first, because the
        // revocation spares that key, and copies of the kubeconfig have the old one.
        super::renew(kubeconfig, KeyChange::Required)
            .await
            .context("nothing was revoked, because this kubeconfig could not get a new key")?;
    }
    let request = RevokeRequest { name: common_name, keep_own_key };
    let response = service(kubeconfig).await?.revoke(request).await;
    let response = response.map_err(status_error)?.into_inner();

    println!("Revoked all certificates of {kind} {name:?} that were issued until now.");
    for replica in &response.unconfirmed_replicas {
        println!("Warning: {replica}.");
    }
    if keep_own_key {
        println!("This kubeconfig has a new key and keeps working.");
    }
    if holder == Holder::Node {
        println!(
            "To invalidate the tokens of the node's pods too, run `kubectl delete node {name}`."
        );
    }
    match (holder, response.join_token_id.as_str()) {
        (Holder::User, _) => {}
        (_, "") => println!(
            "If the {kind} still has a valid join token, it can join again. Find the token with \
             `kontiki token list`, and delete it."
        ),
        (_, id) => {
            println!(
                "If the join token of the {kind} is still valid, delete it with `kontiki token \
                 delete {id}`."
            )
        }
    }
    Ok(())
}

/// Prints the latest revocation of each name.
pub async fn list(kubeconfig: &KubeconfigArgs, format: FormatArgs) -> Result<()> {
    let mut service = service(kubeconfig).await?;
    let response = service.list_revocations(ListRevocationsRequest {}).await;
    let revocations = response.map_err(status_error)?.into_inner().revocations;
    let rows = revocations.iter().map(|it| (Holder::split(&it.name), it));
    if format.is_document() {
        let objects = rows.map(|((holder, name), it)| {
            json!({
                "kind": holder.as_str(),
                "name": name,
                "revokedUnixS": it.revoked_unix_s,
                "revokedBy": it.revoked_by,
            })
        });
        return format.print(&objects.collect());
    }
    let rows = rows.map(|((holder, name), it)| {
        let date = kontiki_pki::date(it.revoked_unix_s);
        [holder.as_str(), name, &date, &it.revoked_by].map(String::from).into()
    });
    let rows: Vec<_> = rows.collect();
    output::table(&["KIND", "NAME", "REVOKED", "BY"], &rows);
    Ok(())
}

/// Revokes the certificates of a node without printing anything.
pub async fn revoke_node(kubeconfig: &KubeconfigArgs, node: &str) -> Result<()> {
    let request = RevokeRequest { name: format!("{NODE_PREFIX}{node}"), keep_own_key: false };
    service(kubeconfig).await?.revoke(request).await.map_err(status_error)?;
    Ok(())
}

/// When a node was last revoked, in Unix milliseconds.
pub async fn node_revoked_ms(kubeconfig: &KubeconfigArgs, node: &str) -> Result<Option<u64>> {
    let response = service(kubeconfig).await?.list_revocations(ListRevocationsRequest {}).await;
    let mut revocations = response.map_err(status_error)?.into_inner().revocations.into_iter();
    let found = revocations.find(|it| Holder::split(&it.name) == (Holder::Node, node));
    Ok(found.map(|it| it.revoked_unix_s.unsigned_abs().saturating_mul(1000)))
}

/// The common name in the kubeconfig's own certificate.
async fn own_name(kubeconfig: &KubeconfigArgs) -> Result<Option<String>> {
    let Some(pair) = kubeconfig.load().await?.identity else {
        return Ok(None);
    };
    let der = kontiki_pki::first_der(&pair.cert_pem)?;
    Ok(Some(Subject::from_client_cert(&der)?.name))
}

async fn service(
    kubeconfig: &KubeconfigArgs,
) -> Result<RevocationServiceClient<grpc::AuthorizedChannel>> {
    let config = kubeconfig.load_with_failover().await?;
    grpc::connect(&config, RevocationServiceClient::with_origin).await
}

fn status_error(status: tonic::Status) -> anyhow::Error {
    if status.code() == tonic::Code::Unimplemented && status.message().is_empty() {
        return anyhow::anyhow!(
            "this replica cannot revoke certificates, because its version is too old. Upgrade the \
             cluster first."
        );
    }
    grpc::status_error(status)
}
