//! Deletes the Secrets that contain tokens of a ServiceAccount after the account is deleted
//! (upstream's token controller). The API server writes the token when such a Secret is created.

use k8s_openapi::api::core::v1::Secret;
use kontiki_base::resources::{SECRETS, SERVICE_ACCOUNTS};
use kontiki_kinds::core::secret::{
    SERVICE_ACCOUNT_NAME, SERVICE_ACCOUNT_TOKEN, SERVICE_ACCOUNT_UID,
};

use crate::framework::prelude::*;

/// The controller has one work key for each Secret.
pub struct ServiceAccountTokens;

impl Controller for ServiceAccountTokens {
    fn name(&self) -> &'static str {
        "tokens-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![SECRETS => if_token, SERVICE_ACCOUNTS => tokens_of]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(secret) = view.get::<Secret>(&key.namespace, &key.name)? else {
            return Ok(plan);
        };
        if secret.object.header.deleting || secret.type_.as_deref() != Some(SERVICE_ACCOUNT_TOKEN) {
            return Ok(plan);
        }
        let account = annotation(&secret.metadata, SERVICE_ACCOUNT_NAME)
            .and_then(|name| view.snapshot.find(SERVICE_ACCOUNTS, &key.namespace, name));
        let is_same = account.is_some_and(|account| {
            annotation(&secret.metadata, SERVICE_ACCOUNT_UID)
                .is_none_or(|uid| *account.header.uid == *uid)
        });
        if !is_same {
            plan.delete(&secret.object);
        }
        Ok(plan)
    }
}

fn if_token(_: &View<'_>, secret: &Object) -> Vec<WorkKey> {
    let is_token = secret.header.field("type") == Some(SERVICE_ACCOUNT_TOKEN);
    is_token.then(|| WorkKey::for_object(secret)).into_iter().collect()
}

/// Maps a ServiceAccount to the token Secrets of its namespace. They are few, and ServiceAccounts
/// rarely change.
fn tokens_of(view: &View<'_>, account: &Object) -> Vec<WorkKey> {
    let secrets = view.snapshot.list(SECRETS, Some(&account.key.namespace), None);
    secrets.flat_map(|secret| if_token(view, &secret)).collect()
}
