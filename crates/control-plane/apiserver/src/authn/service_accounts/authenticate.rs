//! Authenticates a token: checks its signature, times and audience, and that all objects that it is
//! bound to still exist.

use std::collections::BTreeMap;

use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::time;
use kontiki_base::resources::{self, ResourceId};
use kontiki_state::{Object, Snapshot};

use super::claims::{Claims, Reference};
use super::{groups, username};
use crate::request::User;
use crate::server::ApiServer;

/// The allowed clock skew between replicas (upstream's leeway).
const LEEWAY_S: i64 = 60;

impl ApiServer {
    /// The user of a ServiceAccount token, and those of the requested audiences that the token is
    /// valid for.
    pub(crate) fn user_of_service_account_token(
        &self,
        token: &str,
        requested: &[String],
    ) -> Option<(User, Vec<String>)> {
        let issuer = &self.options().issuer;
        let Some(claims) = issuer.verify::<Claims>(token) else {
            return self.with_api_audiences(self.user_of_secret_token(token)?, requested);
        };
        let now = i64::try_from(self.now_unix_ms() / 1000).ok()?;
        let is_current = now <= claims.exp + LEEWAY_S && now >= claims.nbf - LEEWAY_S;
        let audiences: Vec<String> =
            requested.iter().filter(|audience| claims.aud.contains(audience)).cloned().collect();
        // The signature proves the issuer, whatever its name was at the time.
        if !is_current || audiences.is_empty() {
            return None;
        }
        let bound_objects = BoundObjects { snapshot: self.store().snapshot(), now_s: now };
        bound_objects.user(&claims).map(|user| (user, audiences))
    }

    /// Whether this cluster signed a token, regardless of whether its bound objects still exist.
    pub(crate) fn is_issued_by_cluster(&self, token: &str) -> bool {
        self.options().issuer.verify::<Claims>(token).is_some()
    }

    /// Pairs a user with those requested audiences that are the API's own, for tokens without an
    /// audience.
    pub(crate) fn with_api_audiences(
        &self,
        user: User,
        requested: &[String],
    ) -> Option<(User, Vec<String>)> {
        let own = self.api_audiences();
        let audiences: Vec<String> =
            requested.iter().filter(|audience| own.contains(audience)).cloned().collect();
        (!audiences.is_empty()).then_some((user, audiences))
    }
}

/// Checks that the objects that a token is bound to still exist.
struct BoundObjects {
    snapshot: Snapshot,
    now_s: i64,
}

impl BoundObjects {
    fn user(&self, claims: &Claims) -> Option<User> {
        let bound = &claims.bound;
        let namespace = &bound.namespace;
        let account = &bound.serviceaccount;
        if claims.sub != username(namespace, &account.name) {
            return None;
        }
        self.find(resources::SERVICE_ACCOUNTS, namespace, account)?;
        let mut extra = BTreeMap::new();
        let mut add = |key: &str, value: String| {
            extra.insert(format!("authentication.kubernetes.io/{key}"), vec![value]);
        };
        if let Some(secret) = &bound.secret {
            self.find(resources::SECRETS, namespace, secret)?;
        }
        if let Some(pod) = &bound.pod {
            self.find(resources::PODS, namespace, pod)?;
            add("pod-name", pod.name.clone());
            add("pod-uid", pod.uid.clone());
        }
        if let Some(node) = &bound.node {
            // A pod's token stays valid if its node is deleted first.
            if bound.pod.is_none() {
                self.find(resources::NODES, "", node)?;
            }
            add("node-name", node.name.clone());
            if !node.uid.is_empty() {
                add("node-uid", node.uid.clone());
            }
        }
        if !claims.jti.is_empty() {
            add("credential-id", format!("JTI={}", claims.jti));
        }
        Some(User {
            name: claims.sub.clone(),
            uid: account.uid.clone(),
            groups: groups(namespace),
            extra,
        })
    }

    /// Succeeds if the object exists with the same uid, and its deletion is not overdue.
    fn find(&self, resource: &ResourceId, namespace: &str, reference: &Reference) -> Option<()> {
        let object = self.snapshot.find(resource, namespace, &reference.name)?;
        let is_same = *object.header.uid == *reference.uid;
        (is_same && !self.is_gone(&object)).then_some(())
    }

    fn is_gone(&self, object: &Object) -> bool {
        if !object.header.deleting {
            return false;
        }
        let value = object.value();
        let end_ms = time::parse(Meta::new(&value).text("deletionTimestamp")).unwrap_or(0);
        i64::try_from(end_ms / 1000).is_ok_and(|end_s| end_s < self.now_s - LEEWAY_S)
    }
}
