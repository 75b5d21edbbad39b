//! Legacy tokens, which are stored in Secrets of type `kubernetes.io/service-account-token`. They
//! do not expire, but are only valid while their Secret and ServiceAccount exist.
//!
//! Upstream's token controller fills in such a Secret after it has been created. Here the create
//! request fills it in, because only the API server has the signing key. A controller deletes the
//! Secret when the ServiceAccount is gone.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_apimachinery::meta::{Meta, metadata_mut};
use kontiki_base::resources;
use kontiki_base::status::Status;
use kontiki_kinds::core::secret::{
    SERVICE_ACCOUNT_NAME, SERVICE_ACCOUNT_TOKEN, SERVICE_ACCOUNT_UID,
};
use kontiki_state::{Object, Snapshot};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{groups, username};
use crate::request::{Context, Target, User};
use crate::server::ApiServer;

const ISSUER: &str = "kubernetes/serviceaccount";
/// The ConfigMap that publishes the cluster's CA in each namespace.
const ROOT_CA: &str = "kube-root-ca.crt";
/// Annotation with the hash of the token that a Secret held before a rotation. That token works as
/// long as its key is trusted.
const PREVIOUS_TOKEN: &str = "kontiki.io/previous-token-sha256";

#[derive(Debug, Serialize, Deserialize)]
struct Claims {
    iss: String,
    #[serde(rename = "kubernetes.io/serviceaccount/namespace")]
    namespace: String,
    #[serde(rename = "kubernetes.io/serviceaccount/secret.name")]
    secret: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.name")]
    account: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.uid")]
    account_uid: String,
    sub: String,
}

impl ApiServer {
    /// Fills in a new Secret of the token type. Other objects are left unchanged.
    pub(crate) async fn fill_token_secret(
        &self,
        context: &Context,
        target: &Target,
        secret: &mut Value,
    ) -> Result<(), Status> {
        let is_secret = target.kind.group().is_empty() && target.kind.plural() == "secrets";
        if !is_secret || secret["type"] != SERVICE_ACCOUNT_TOKEN {
            return Ok(());
        }
        let account =
            Meta::new(secret).annotation(SERVICE_ACCOUNT_NAME).unwrap_or_default().to_owned();
        if account.is_empty() || secret["data"]["token"].is_string() {
            return Ok(());
        }
        let kind = &kontiki_kinds::core::service_account::KIND;
        let found = Target::object(kind, target.namespace.as_str(), account.as_str());
        let Ok(found) = self.find_or_catch_up(context, &found).await else {
            return Ok(());
        };
        let uid = found.header.uid.to_string();
        if Meta::new(secret)
            .annotation(SERVICE_ACCOUNT_UID)
            .is_some_and(|requested| requested != uid)
        {
            return Ok(());
        }
        let claims = Claims {
            iss: ISSUER.to_owned(),
            namespace: target.namespace.clone(),
            secret: Meta::new(secret).name().to_owned(),
            sub: username(&target.namespace, &account),
            account,
            account_uid: uid.clone(),
        };
        let token = self.options().issuer.sign(&claims);
        let token = token.map_err(|_| Status::internal("failed to create token"))?;
        metadata_mut(secret).entry("annotations").or_insert_with(|| json!({}))
            [SERVICE_ACCOUNT_UID] = uid.into();
        let ca = self.store().snapshot().find(resources::CONFIG_MAPS, &target.namespace, ROOT_CA);
        if let Some(ca) =
            ca.and_then(|map| map.value()["data"]["ca.crt"].as_str().map(str::to_owned))
        {
            secret["data"]["ca.crt"] = STANDARD.encode(ca).into();
        }
        secret["data"]["namespace"] = STANDARD.encode(&target.namespace).into();
        secret["data"]["token"] = STANDARD.encode(token).into();
        Ok(())
    }

    /// Builds the merge patch that updates a token Secret with a token from the current signing
    /// key, and with the CA certificates `ca_pem`. `None` if the Secret is up to date, or holds no
    /// valid token of this cluster.
    pub fn token_secret_patch(&self, secret: &Object, ca_pem: &str) -> Option<Value> {
        if secret.header.field("type") != Some(SERVICE_ACCOUNT_TOKEN) {
            return None;
        }
        let issuer = &self.options().issuer;
        let data = secret.value()["data"].take();
        let token = String::from_utf8(STANDARD.decode(data["token"].as_str()?).ok()?).ok()?;
        let claims: Claims = issuer.verify(&token)?;
        // A copy of the token in another Secret must not earn a new one.
        let is_own =
            *claims.namespace == *secret.key.namespace && *claims.secret == *secret.key.name;
        if !is_own {
            return None;
        }
        let ca = STANDARD.encode(ca_pem);
        let mut patch = json!({
            "metadata": { "resourceVersion": secret.revision.to_string() },
            "data": { "ca.crt": ca },
        });
        if issuer.verify_with_other_keys::<Claims>(&token).is_none() {
            return (data["ca.crt"] != ca).then_some(patch);
        }
        patch["data"]["token"] = STANDARD.encode(issuer.sign(&claims).ok()?).into();
        patch["metadata"]["annotations"] = json!({ PREVIOUS_TOKEN: token_hash(&token) });
        Some(patch)
    }

    /// The user of a legacy token.
    pub(super) fn user_of_secret_token(&self, token: &str) -> Option<User> {
        let claims: Claims = self.options().issuer.verify(token)?;
        (claims.iss == ISSUER).then_some(())?;
        check_still_valid(&self.store().snapshot(), &claims, token)?;
        Some(User {
            name: claims.sub,
            uid: claims.account_uid,
            groups: groups(&claims.namespace),
            ..User::default()
        })
    }
}

fn token_hash(token: &str) -> String {
    STANDARD.encode(Sha256::digest(token))
}

/// Succeeds if the Secret still holds this token or its successor, and the account has the same
/// uid.
fn check_still_valid(snapshot: &Snapshot, claims: &Claims, token: &str) -> Option<()> {
    let Claims { namespace, secret, account, .. } = claims;
    let secret = snapshot.find(resources::SECRETS, namespace, secret)?;
    let value = secret.value();
    let is_held = STANDARD.decode(value["data"]["token"].as_str()?).ok()? == token.as_bytes()
        || Meta::new(&value).annotation(PREVIOUS_TOKEN) == Some(token_hash(token).as_str());
    let account_object = snapshot.find(resources::SERVICE_ACCOUNTS, namespace, account)?;
    let is_valid = !secret.header.deleting
        && is_held
        && *account_object.header.uid == *claims.account_uid
        && claims.sub == username(namespace, account);
    is_valid.then_some(())
}
