//! The list of admission plugins, and the two phases that run them.

use kontiki_base::status::Status;
use kontiki_registry::LazyObject;
use serde_json::Value;

use super::{
    Effects, Operation, Phase, Plugin, Request, certificates, claim_resize, cluster_settings,
    competition_warnings, external_ips, limit_ranger, network_limits, network_shares, pod_resize,
    pod_security, pod_topology_labels, policies, resource_quota, route_warnings, service_account,
    storage_in_use, trace_context, webhooks,
};
use crate::request::{Context, Target, WriteOptions};
use crate::server::ApiServer;

/// All plugins with their names: first our own, then upstream's in the order of its
/// `AllOrderedPlugins`. Plugins that only concern one kind are hooks of that kind, which
/// `kontiki-registry` calls.
static PLUGINS: &[(&str, &dyn Plugin)] = &[
    ("TraceContext", &trace_context::TraceContext),
    ("NetworkLimits", &network_limits::NetworkLimits),
    ("NetworkShares", &network_shares::NetworkShares),
    ("ClusterSettings", &cluster_settings::ValidateClusterSettings),
    ("RouteWarnings", &route_warnings::RouteWarnings),
    ("CompetitionWarnings", &competition_warnings::CompetitionWarnings),
    ("PolicyParamAccess", &policies::ParamAccess),
    ("LimitRanger", &limit_ranger::LimitRanger),
    ("ServiceAccount", &service_account::ServiceAccount),
    ("PodSecurity", &pod_security::PodSecurity),
    ("StorageObjectInUseProtection", &storage_in_use::StorageObjectInUseProtection),
    ("PersistentVolumeClaimResize", &claim_resize::ClaimResize),
    ("CertificateApproval", &certificates::Approval),
    ("CertificateSigning", &certificates::Signing),
    ("PodCertificateSigning", &certificates::PodSigning),
    ("ClusterTrustBundleAttest", &certificates::Attesting),
    ("DenyServiceExternalIPs", &external_ips::DenyServiceExternalIps),
    ("PodTopologyLabels", &pod_topology_labels::PodTopologyLabels),
    ("NodeDeclaredFeatureValidator", &pod_resize::DeclaredFeatures),
    ("PodResizeValidator", &pod_resize::Feasibility),
    ("MutatingAdmissionPolicy", &policies::MutatingPolicies),
    ("MutatingAdmissionWebhook", &webhooks::Mutating),
    ("ValidatingAdmissionPolicy", &policies::Policies),
    ("ValidatingAdmissionWebhook", &webhooks::Validating),
    ("ResourceQuota", &resource_quota::ResourceQuotas),
];

impl Request<'_> {
    /// The mutating phase.
    pub(crate) async fn mutate_by_plugins(
        &self,
        new: &mut LazyObject,
        effects: &mut Effects,
    ) -> Result<(), Status> {
        loop {
            for (name, plugin) in self.plugins(Some(Phase::Mutating)) {
                let object = shown_to(plugin, new)?;
                let admitted = plugin.mutate(self, object, effects).await;
                self.flush_annotations(effects);
                admitted.inspect_err(|error| log_rejection(name, error))?;
            }
            if !effects.reinvocation.start_next_round() {
                return Ok(());
            }
        }
    }

    /// The validating phase. `new` is `None` for a deletion.
    pub(crate) async fn validate_by_plugins(
        &self,
        mut new: Option<&mut LazyObject>,
        effects: &mut Effects,
    ) -> Result<(), Status> {
        for (name, plugin) in self.plugins(Some(Phase::Validating)) {
            let object = match &mut new {
                Some(new) => Some(&*shown_to(plugin, new)?),
                None => None,
            };
            let admitted = plugin.validate(self, object, effects).await;
            self.flush_annotations(effects);
            admitted.inspect_err(|error| log_rejection(name, error))?;
        }
        Ok(())
    }

    /// Runs both phases for a request that stores no object itself. Returns the warnings.
    async fn admit(&self, body: &mut Value) -> Result<Vec<String>, Status> {
        let mut effects = Effects::for_request(self);
        let mut object = LazyObject::from(body.take());
        self.mutate_by_plugins(&mut object, &mut effects).await?;
        self.validate_by_plugins(Some(&mut object), &mut effects).await?;
        *body = object.into_whole()?;
        Ok(effects.warnings)
    }

    fn flush_annotations(&self, effects: &mut Effects) {
        for (key, value) in effects.annotations.drain(..) {
            self.context.audit.annotate(&key, || value);
        }
    }

    pub(super) fn is_handled(&self) -> bool {
        self.plugins(None).next().is_some()
    }

    /// The plugins that handle this request. Consecutive plugins that are skipped share one
    /// snapshot. After a plugin has run, the search continues with a new snapshot: the plugin may
    /// have waited for this replica to catch up, and later plugins must see the new state.
    fn plugins(&self, phase: Option<Phase>) -> HandlingPlugins<'_> {
        HandlingPlugins { request: self, phase, remaining: PLUGINS.iter() }
    }
}

struct HandlingPlugins<'a> {
    request: &'a Request<'a>,
    /// `None` for the plugins of both phases.
    phase: Option<Phase>,
    remaining: std::slice::Iter<'static, (&'static str, &'static dyn Plugin)>,
}

impl Iterator for HandlingPlugins<'_> {
    type Item = (&'static str, &'static dyn Plugin);

    fn next(&mut self) -> Option<Self::Item> {
        let request = self.request;
        let snapshot = request.server.store().snapshot();
        let phase = self.phase;
        let takes_part = |plugin: &dyn Plugin| {
            let phases = plugin.only_phase().zip(phase);
            phases.is_none_or(|(own, current)| own == current)
        };
        self.remaining
            .find(|(_, plugin)| takes_part(*plugin) && plugin.handles(request, &snapshot))
            .copied()
    }
}

/// The object as `plugin` gets it.
fn shown_to<'o>(plugin: &dyn Plugin, object: &'o mut LazyObject) -> Result<&'o mut Value, Status> {
    if plugin.reads_managed_fields() { object.whole() } else { Ok(&mut **object) }
}

fn log_rejection(plugin: &str, message: &Status) {
    tracing::debug!(plugin, error = message.message, "rejected by admission");
}

impl ApiServer {
    /// Admission of a POST to the subresources `binding`, `eviction` and `token`. Returns the
    /// warnings.
    pub(crate) async fn admit_action(
        &self,
        context: &Context,
        target: &Target,
        body: &mut Value,
        options: &WriteOptions,
    ) -> Result<Vec<String>, Status> {
        let request = Request {
            server: self,
            context,
            target,
            operation: Operation::Create,
            old: None,
            dry_run: options.dry_run,
            options: Some(options.into()),
        };
        request.admit(body).await
    }

    /// Admits a stream to a pod, node or Service, after authorization and before anything reaches a
    /// node. `options` is upstream's options object, such as `PodExecOptions` or
    /// `NodeProxyOptions`, including its `apiVersion` and `kind`. Webhooks may change it. Returns
    /// the warnings.
    pub async fn admit_connect(
        &self,
        context: &Context,
        target: &Target,
        options: &mut Value,
    ) -> Result<Vec<String>, Status> {
        let request = Request {
            server: self,
            context,
            target,
            operation: Operation::Connect,
            old: None,
            dry_run: false,
            options: None,
        };
        request.admit(options).await
    }
}
