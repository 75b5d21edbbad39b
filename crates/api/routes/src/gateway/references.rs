//! Checks references between objects: ReferenceGrants, allowed namespaces, Secrets and ConfigMaps.

use std::sync::Arc;

use super::types::{Namespaces, ObjectRef, ReferenceGrant};
use super::{CA_KEY, ConditionReason, GROUP, ObjectName, ObjectResolver};

/// The object that contains a reference.
#[derive(Clone, Copy)]
pub(super) struct Referrer<'a> {
    pub(super) kind: &'a str,
    pub(super) namespace: &'a str,
    pub(super) resolver: &'a dyn ObjectResolver,
}

impl Referrer<'_> {
    /// Resolves a reference to an object of the core group, if it stays within its namespace or is
    /// allowed by a ReferenceGrant. The object need not exist.
    pub(super) fn resolve(
        self,
        kind: &str,
        namespace: Option<&str>,
        name: &str,
    ) -> Result<ObjectName, ConditionReason> {
        let target = ObjectName::new(namespace.unwrap_or(self.namespace), name);
        let allows =
            |grant: &Arc<ReferenceGrant>| grant.allows(self.kind, self.namespace, kind, name);
        let is_allowed = target.namespace == self.namespace
            || self.resolver.grants(&target.namespace).iter().any(allows);
        if is_allowed {
            return Ok(target);
        }
        let message = format!("no ReferenceGrant allows {kind} {target}");
        Err(ConditionReason::new("RefNotPermitted", message))
    }

    /// Resolves a reference to a Secret, which need not exist. A reference to another kind fails
    /// with the condition reason `invalid`.
    pub(super) fn secret(
        self,
        reference: &ObjectRef,
        invalid: &'static str,
    ) -> Result<ObjectName, ConditionReason> {
        let ObjectRef { group, kind, namespace, name } = reference;
        if !group.is_empty() || !matches!(kind.as_str(), "" | "Secret") {
            let message = format!("{kind} {name} is not a Secret of the core group");
            return Err(ConditionReason::new(invalid, message));
        }
        self.resolve("Secret", namespace.as_deref(), name)
    }

    /// Fails with the reason `invalid` unless a Secret contains a certificate.
    pub(super) fn check_certificate(
        self,
        secret: &ObjectName,
        invalid: &'static str,
    ) -> Result<(), ConditionReason> {
        if self.resolver.has_certificate(secret) {
            return Ok(());
        }
        let message = format!("Secret {secret} does not contain a certificate and its key");
        Err(ConditionReason::new(invalid, message))
    }

    /// Returns the names of the valid CA bundles among `references`, and the problem of the first
    /// invalid reference. `invalid_kind` is the condition reason for a reference to anything but a
    /// ConfigMap.
    pub(super) fn ca_bundles(
        self,
        references: &[ObjectRef],
        invalid_kind: &'static str,
    ) -> (Vec<String>, Option<ConditionReason>) {
        let mut names = Vec::new();
        let mut unresolved = None;
        for reference in references {
            match self.ca_bundle(reference, invalid_kind) {
                Ok(name) => names.push(name.to_string()),
                Err(reason) => unresolved = unresolved.or(Some(reason)),
            }
        }
        (names, unresolved)
    }

    fn ca_bundle(
        self,
        reference: &ObjectRef,
        invalid_kind: &'static str,
    ) -> Result<ObjectName, ConditionReason> {
        let ObjectRef { group, kind, namespace, name } = reference;
        if !group.is_empty() || kind != "ConfigMap" {
            let message = format!("{kind} {name} is not a ConfigMap of the core group");
            return Err(ConditionReason::new(invalid_kind, message));
        }
        let config_map = self.resolve(kind, namespace.as_deref(), name)?;
        if self.resolver.has_ca_bundle(&config_map) {
            return Ok(config_map);
        }
        let message =
            format!("ConfigMap {config_map} does not exist or has no certificate in {CA_KEY}");
        Err(ConditionReason::new("InvalidCACertificateRef", message))
    }
}

impl ReferenceGrant {
    /// Whether this grant lets Gateway API objects of `from_kind` in `from_namespace` refer to an
    /// object of the core group in the grant's namespace.
    pub fn allows(&self, from_kind: &str, from_namespace: &str, kind: &str, name: &str) -> bool {
        let is_from = |it: &ObjectRef| {
            it.group == GROUP
                && it.kind == from_kind
                && it.namespace.as_deref() == Some(from_namespace)
        };
        let is_to = |it: &ObjectRef| {
            it.group.is_empty() && it.kind == kind && (it.name.is_empty() || it.name == name)
        };
        self.spec.from.iter().any(is_from) && self.spec.to.iter().any(is_to)
    }
}

impl Namespaces {
    /// Whether an object in `namespace` may attach to one in `own_namespace`. `default` is the
    /// default of the field `from`.
    pub(super) fn allow(
        &self,
        namespace: &str,
        own_namespace: &str,
        default: &str,
        resolver: &dyn ObjectResolver,
    ) -> bool {
        match (self.from.as_deref().unwrap_or(default), &self.selector) {
            ("All", _) => true,
            ("Same", _) => namespace == own_namespace,
            ("Selector", Some(selector)) => resolver.namespace_matches(selector, namespace),
            _ => false,
        }
    }
}
