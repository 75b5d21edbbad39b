//! Reviews: kinds that are never stored. A client creates one to ask about a token or about rights,
//! and the result is in its status.

mod access;
mod rules;

use kontiki_apimachinery::meta::metadata_mut;
use kontiki_base::status::Status;
use kontiki_scheme::kind::Review;
use serde_json::{Value, json};

use crate::errors::not_supported;
use crate::request::body::Body;
use crate::request::decode::{decode, match_namespace};
use crate::request::{Context, ResponseObject, Target, User, WriteOptions, WriteResponse};
use crate::server::ApiServer;
use crate::verbs::write::field_manager;

impl ApiServer {
    pub(crate) async fn review(
        &self,
        context: &Context,
        target: &Target,
        review: Review,
        body: Body,
        options: &WriteOptions,
    ) -> Result<WriteResponse, Status> {
        let mut warnings = Vec::new();
        let mut object = decode(&target.kind, body, options.field_validation, &mut warnings)?;
        match_namespace(target, &mut object)?;
        for field in [
            "uid",
            "selfLink",
            "creationTimestamp",
            "deletionTimestamp",
            "deletionGracePeriodSeconds",
        ] {
            metadata_mut(&mut object).remove(field);
        }
        target.kind.complete(&mut object);
        let manager = field_manager(context, options);
        let now = self.now_rfc3339();
        self.writer(target, &manager, &now).update(None, &mut object);
        let status = match review {
            Review::Token => self.token_review(&object).await?,
            Review::SelfSubject => json!({"userInfo": user_info(&context.user)}),
            Review::SubjectAccess => self.access_review(target, &object)?,
            Review::LocalSubjectAccess => self.local_access_review(target, &object)?,
            Review::SelfSubjectAccess => self.self_access_review(context, target, &object)?,
            Review::SelfSubjectRules => self.self_rules_review(context, &object)?,
            // A Binding has an effect, so `create` handles it.
            Review::Binding => return Err(not_supported(&target.kind, "create")),
        };
        object["status"] = status;
        target.kind.complete(&mut object);
        Ok(WriteResponse::created(ResponseObject::Rendered(object), warnings))
    }

    /// The status of a TokenReview: the user that the token belongs to.
    async fn token_review(&self, object: &Value) -> Result<Value, Status> {
        let token = object["spec"]["token"].as_str().unwrap_or_default();
        if token.is_empty() {
            return Err(Status::bad_request("token is required for TokenReview in authentication"));
        }
        // Upstream reads the token like a header, so the trailing line break of a token from a file
        // is ignored.
        let token = token.trim_end().split(' ').next().unwrap_or_default();
        let requested = object["spec"]["audiences"].as_array().into_iter().flatten();
        let mut audiences: Vec<String> =
            requested.filter_map(Value::as_str).map(str::to_owned).collect();
        if audiences.is_empty() {
            audiences = self.api_audiences();
        }
        let oidc = &self.options().oidc;
        oidc.refresh_keys_for(token, self.now_unix_ms()).await;
        Ok(match self.user_of_token(token, &audiences) {
            Some((user, audiences)) => json!({
                "authenticated": true,
                "user": user_info(&user),
                "audiences": audiences,
            }),
            None => match oidc.verify(token, self.now_unix_ms()) {
                Some(Err(error)) => {
                    json!({"user": {}, "error": format!("invalid bearer token: oidc: {error}")})
                }
                _ => json!({"user": {}, "error": "invalid bearer token"}),
            },
        })
    }
}

/// A user as `authentication.k8s.io/v1 UserInfo`.
fn user_info(user: &User) -> Value {
    let mut info = json!({"username": user.name, "groups": user.groups});
    if !user.uid.is_empty() {
        info["uid"] = user.uid.as_str().into();
    }
    if !user.extra.is_empty() {
        info["extra"] = json!(user.extra);
    }
    info
}
