//! Takes a step of a rotation, and replaces the credentials that are stored as Secrets:
//! ServiceAccount tokens and join tokens.

use kontiki_apiserver::server_context;
use kontiki_apiserver::{PatchType, Target, WriteOptions};
use kontiki_base::resources::SECRETS;
use kontiki_base::status::{Reason, Status};
use kontiki_pki::rotation::Step;

use super::super::rotation;
use super::{JoinService, internal, target};

impl JoinService {
    pub(super) async fn advance_rotation(&self) -> Result<Step, Status> {
        let last = rotation::latest(&self.consensus.store().snapshot()).map(|it| it.step);
        let mut replaces_token_key = true;
        match last {
            // The next step retires the old keys. Replace the credentials before taking it, so that
            // a failed attempt can simply be repeated.
            Some(Step::Sign) => {
                self.refresh_token_secrets().await?;
                self.delete_join_tokens().await?;
            }
            Some(Step::Trust) => {}
            None | Some(Step::Retire) => {
                replaces_token_key = !kontiki_grpc::has_outdated_replica(&self.consensus).await;
            }
        }
        let files = self.authorities.files();
        let step = rotation::advance(&self.consensus, &files, replaces_token_key).await?;
        if let Err(status) = self.refresh_token_secrets().await {
            tracing::warn!(%status, "failed to update the Secrets of ServiceAccount tokens");
        }
        Ok(step)
    }

    /// Updates each Secret of a ServiceAccount token with the current CAs, and with a token that
    /// the current key has signed.
    async fn refresh_token_secrets(&self) -> Result<(), Status> {
        let snapshot = self.consensus.store().snapshot();
        self.authorities.follow(&snapshot).map_err(internal)?;
        let signers = self.authorities.current();
        let patches: Vec<_> = snapshot
            .list(SECRETS, None, None)
            .filter_map(|secret| {
                let patch = self.api.token_secret_patch(&secret, signers.api.cert_pem())?;
                Some((secret.key.clone(), patch))
            })
            .collect();
        let context = server_context();
        let options = WriteOptions::default();
        for (key, patch) in patches {
            let target =
                Target { namespace: key.namespace.to_string(), ..target(SECRETS, &key.name)? };
            let patched =
                self.api.patch(&context, &target, PatchType::Merge, patch.into(), &options);
            match patched.await {
                Ok(_) => {}
                Err(status) if status.reason == Reason::NotFound => {}
                // If a Secret is immutable or a policy refuses the patch, the rotation goes on.
                // Otherwise a leaked key would stay in force.
                Err(status)
                    if matches!(
                        status.reason,
                        Reason::Invalid | Reason::Forbidden | Reason::BadRequest
                    ) =>
                {
                    tracing::warn!(
                        secret = %key, %status,
                        "the ServiceAccount token in this Secret stops working when the old keys \
                         are retired. Delete the Secret and create it again."
                    );
                }
                Err(status) => return Err(status),
            }
        }
        Ok(())
    }

    /// Deletes all join tokens. They pin the old CA, but only the joining machine checks the pin,
    /// so the replicas would still accept them.
    async fn delete_join_tokens(&self) -> Result<(), Status> {
        for token in self.tokens().await? {
            match self.remove_token(&token.id).await {
                Err(status) if status.reason != Reason::NotFound => return Err(status),
                _ => {}
            }
        }
        Ok(())
    }
}
