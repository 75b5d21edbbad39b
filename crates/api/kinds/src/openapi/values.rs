//! The possible values of enum fields, which k8s-openapi's schemas omit. `kubectl explain` and
//! editors show them.
//!
//! Only fields that users write are listed, and none that gains new values over time: client-side
//! validation would reject those.

/// Each set of values with the fields that accept it, as `package.Type.field` below `io.k8s.api`.
#[rustfmt::skip]
static VALUES: &[(&[&str], &[&str])] = &[
    (&["Equivalent", "Exact"], &[
        "admissionregistration.v1.MatchResources.matchPolicy",
        "admissionregistration.v1.MutatingWebhook.matchPolicy",
        "admissionregistration.v1.ValidatingWebhook.matchPolicy"
    ]),
    (&["Fail", "Ignore"], &[
        "admissionregistration.v1.MutatingAdmissionPolicySpec.failurePolicy",
        "admissionregistration.v1.MutatingWebhook.failurePolicy",
        "admissionregistration.v1.ValidatingAdmissionPolicySpec.failurePolicy",
        "admissionregistration.v1.ValidatingWebhook.failurePolicy"
    ]),
    (&["None", "NoneOnDryRun", "Some", "Unknown"], &[
        "admissionregistration.v1.MutatingWebhook.sideEffects",
        "admissionregistration.v1.ValidatingWebhook.sideEffects"
    ]),
    (&["*", "CONNECT", "CREATE", "DELETE", "UPDATE"], &[
        "admissionregistration.v1.NamedRuleWithOperations.operations",
        "admissionregistration.v1.RuleWithOperations.operations"
    ]),
    (&["Audit", "Deny", "Warn"], &["admissionregistration.v1.ValidatingAdmissionPolicyBindingSpec.validationActions"]),
    (&["OnDelete", "RollingUpdate"], &[
        "apps.v1.DaemonSetUpdateStrategy.type", "apps.v1.StatefulSetUpdateStrategy.type"
    ]),
    (&["Recreate", "RollingUpdate"], &["apps.v1.DeploymentStrategy.type"]),
    (&["OrderedReady", "Parallel"], &["apps.v1.StatefulSetSpec.podManagementPolicy"]),
    (&["Allow", "Forbid", "Replace"], &["batch.v1.CronJobSpec.concurrencyPolicy"]),
    (&["Indexed", "NonIndexed"], &["batch.v1.JobSpec.completionMode"]),
    (&["Failed", "TerminatingOrFailed"], &["batch.v1.JobSpec.podReplacementPolicy"]),
    (&["In", "NotIn"], &["batch.v1.PodFailurePolicyOnExitCodesRequirement.operator"]),
    (&["Count", "FailIndex", "FailJob", "Ignore"], &["batch.v1.PodFailurePolicyRule.action"]),
    (&["Localhost", "RuntimeDefault", "Unconfined"], &["core.v1.AppArmorProfile.type", "core.v1.SeccompProfile.type"]),
    (&["Always", "IfNotPresent", "Never"], &[
        "core.v1.Container.imagePullPolicy", "core.v1.EphemeralContainer.imagePullPolicy",
        "core.v1.ImageVolumeSource.pullPolicy"
    ]),
    (&["FallbackToLogsOnError", "File"], &[
        "core.v1.Container.terminationMessagePolicy", "core.v1.EphemeralContainer.terminationMessagePolicy"
    ]),
    (&["SCTP", "TCP", "UDP"], &[
        "core.v1.ContainerPort.protocol", "core.v1.EndpointPort.protocol", "core.v1.ServicePort.protocol",
        "discovery.v1.EndpointPort.protocol", "networking.v1.NetworkPolicyPort.protocol"
    ]),
    (&["HTTP", "HTTPS"], &["core.v1.HTTPGetAction.scheme"]),
    (&["", "BlockDevice", "CharDevice", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket"], &[
        "core.v1.HostPathVolumeSource.type"
    ]),
    (&["DoesNotExist", "Exists", "Gt", "In", "Lt", "NotIn"], &["core.v1.NodeSelectorRequirement.operator"]),
    (&["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"], &[
        "core.v1.PersistentVolumeClaimSpec.accessModes", "core.v1.PersistentVolumeSpec.accessModes"
    ]),
    (&["Block", "Filesystem"], &[
        "core.v1.PersistentVolumeClaimSpec.volumeMode", "core.v1.PersistentVolumeSpec.volumeMode"
    ]),
    (&["Delete", "Recycle", "Retain"], &[
        "core.v1.PersistentVolumeSpec.persistentVolumeReclaimPolicy", "storage.v1.StorageClass.reclaimPolicy"
    ]),
    (&["Always", "OnRootMismatch"], &["core.v1.PodSecurityContext.fsGroupChangePolicy"]),
    (&["Merge", "Strict"], &["core.v1.PodSecurityContext.supplementalGroupsPolicy"]),
    (&["ClusterFirst", "ClusterFirstWithHostNet", "Default", "None"], &["core.v1.PodSpec.dnsPolicy"]),
    (&["Never", "PreemptLowerPriority"], &[
        "core.v1.PodSpec.preemptionPolicy", "scheduling.v1.PriorityClass.preemptionPolicy"
    ]),
    (&["Always", "Never", "OnFailure"], &["core.v1.PodSpec.restartPolicy"]),
    (&["DoesNotExist", "Exists", "In", "NotIn"], &["core.v1.ScopedResourceSelectorRequirement.operator"]),
    (&["Default", "Unmasked"], &["core.v1.SecurityContext.procMount"]),
    (&["Cluster", "Local"], &[
        "core.v1.ServiceSpec.externalTrafficPolicy", "core.v1.ServiceSpec.internalTrafficPolicy"
    ]),
    (&["", "IPv4", "IPv6"], &["core.v1.ServiceSpec.ipFamilies"]),
    (&["PreferDualStack", "RequireDualStack", "SingleStack"], &["core.v1.ServiceSpec.ipFamilyPolicy"]),
    (&["ClientIP", "None"], &["core.v1.ServiceSpec.sessionAffinity"]),
    (&["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"], &["core.v1.ServiceSpec.type"]),
    (&["NoExecute", "NoSchedule", "PreferNoSchedule"], &["core.v1.Taint.effect", "core.v1.Toleration.effect"]),
    (&["Honor", "Ignore"], &[
        "core.v1.TopologySpreadConstraint.nodeAffinityPolicy", "core.v1.TopologySpreadConstraint.nodeTaintsPolicy"
    ]),
    (&["DoNotSchedule", "ScheduleAnyway"], &["core.v1.TopologySpreadConstraint.whenUnsatisfiable"]),
    (&["Bidirectional", "HostToContainer", "None"], &["core.v1.VolumeMount.mountPropagation"]),
    (&["FQDN", "IPv4", "IPv6"], &["discovery.v1.EndpointSlice.addressType"]),
    (&["Exact", "ImplementationSpecific", "Prefix"], &["networking.v1.HTTPIngressPath.pathType"]),
    (&["Egress", "Ingress"], &["networking.v1.NetworkPolicySpec.policyTypes"]),
    (&["AlwaysAllow", "IfHealthyBudget"], &["policy.v1.PodDisruptionBudgetSpec.unhealthyPodEvictionPolicy"]),
    (&["Immediate", "WaitForFirstConsumer"], &["storage.v1.StorageClass.volumeBindingMode"]),
];

/// The enum values of a field of a definition such as `io.k8s.api.core.v1.PodSpec`, if it has any.
pub(super) fn enum_values(definition: &str, field: &str) -> Option<&'static [&'static str]> {
    let name = definition.strip_prefix("io.k8s.api.")?;
    let is_field = |candidate: &&str| candidate.rsplit_once('.') == Some((name, field));
    VALUES.iter().find(|(_, fields)| fields.iter().any(is_field)).map(|(values, _)| *values)
}

#[cfg(test)]
pub(super) fn fields() -> impl Iterator<Item = &'static str> {
    VALUES.iter().flat_map(|(_, fields)| fields.iter().copied())
}
