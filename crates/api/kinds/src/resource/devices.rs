//! Devices of pods: finds the ResourceClaim for each entry of a pod's `resourceClaims` (upstream's `resourceclaim` helpers),
//! and evaluates selectors of devices.

use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::ResourceClaim;
use kontiki_cel::{CompileError, Environment, Program, Type};

/// Resource id of the claims.
pub const CLAIMS: &str = "resourceclaims.resource.k8s.io";
/// Finalizer of a claim that has devices.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// Annotation of a claim that was made for a pod: the name that the pod has for it.
pub const POD_CLAIM: &str = "resource.kubernetes.io/pod-claim-name";
/// Pods that may use a claim at once.
pub const CONSUMERS: usize = 256;

/// The variable of selectors: a device.
pub const DEVICE: &str = "device";

/// Compiles the expression of a selector of devices.
pub fn compile(expression: &str) -> Result<Program, CompileError> {
    let environment = Environment::new().with(DEVICE, Type::Dyn).with_bind();
    Program::compile_to(expression, &environment, &[Type::Bool])
}

/// What stands behind an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Behind<'a> {
    /// This claim.
    Claim(&'a str),
    /// A claim that is yet to be made from a template.
    Waiting,
    /// Nothing: the pod needs no claim after all.
    Nothing,
}

/// The claim of an entry.
pub fn behind<'a>(pod: &'a Pod, entry: &'a PodResourceClaim) -> Behind<'a> {
    if let Some(name) = &entry.resource_claim_name {
        return Behind::Claim(name);
    }
    let status = pod.status.as_ref();
    let mut made = status
        .into_iter()
        .flat_map(|status| status.resource_claim_statuses.iter().flatten());
    match made.find(|made| made.name == entry.name) {
        Some(made) => match &made.resource_claim_name {
            Some(name) => Behind::Claim(name),
            None => Behind::Nothing,
        },
        None => Behind::Waiting,
    }
}

/// The entries of a pod.
pub fn entries(pod: &Pod) -> &[PodResourceClaim] {
    let spec = pod.spec.as_ref();
    spec.and_then(|spec| spec.resource_claims.as_deref())
        .unwrap_or_default()
}

/// Whether a claim is reserved for a pod.
pub fn is_reserved_for(claim: &ResourceClaim, pod_uid: &str) -> bool {
    let status = claim.status.as_ref();
    let mut consumers = status
        .into_iter()
        .flat_map(|status| status.reserved_for.iter().flatten());
    consumers.any(|consumer| consumer.uid == pod_uid)
}

#[cfg(test)]
mod tests {
    use kontiki_cel::{Budget, Value, Variables};
    use serde_json::json;

    use super::*;

    fn admits(source: &str) -> Result<bool, String> {
        let program = compile(source).map_err(|why| why.to_string())?;
        let device = json!({
            "driver": "gpu.example.com",
            "attributes": {"gpu.example.com": {"model": "a", "cores": 8}},
        });
        let variables = Variables::new().with(DEVICE, Value::json(&device));
        let admits = program.evaluate_bool(&variables, &mut Budget::default());
        admits.map_err(|why| why.to_string())
    }

    #[test]
    fn selectors_bind_names() {
        for source in [
            "cel.bind(gpu, device.attributes['gpu.example.com'], gpu.model == 'a' && gpu.cores > 4)",
            "cel.bind(x, 1, cel.bind(x, x + 1, x == 2) && x == 1)",
            "cel.bind(device, 1, device == 1) && device.driver == 'gpu.example.com'",
            "[1, 2].all(n, cel.bind(twice, n * 2, twice > n))",
            "cel.bind(unused, 1 / 0, true) && cel.bind(x, 1 / 0 == 1, x || true)",
        ] {
            assert_eq!(admits(source), Ok(true), "{source}");
        }
        let failed = admits("cel.bind(x, 1 / 0, x == 1)");
        assert_eq!(failed, Err("division by zero".to_owned()));
    }

    #[test]
    fn bindings_are_checked() {
        for (source, expected) in [
            ("cel.bind(a.b, 1, true)", "must be simple identifiers"),
            ("cel.bind(x, 1, x == 'a')", "(int, string)"),
            ("cel.bind(x, 1, x)", "must evaluate to bool"),
            ("cel.bind(x, x, true)", "undeclared reference to 'x'"),
            ("cel.bind(x, 1, true) && x", "undeclared reference to 'x'"),
            ("cel.bind(x, true)", "undeclared reference to 'cel'"),
        ] {
            let refused = admits(source).expect_err(source);
            assert!(refused.contains(expected), "{source}: {refused}");
        }
        let elsewhere = Program::compile("cel.bind(x, 1, x == 1)", &Environment::new());
        assert!(elsewhere.is_err(), "rules and policies have no such macro");
    }

    #[test]
    fn nested_bindings_are_bounded() {
        let doubled = |times: usize| {
            let (begins, ends) = ("cel.bind(a, a + a, ".repeat(times), ")".repeat(times));
            admits(&format!("cel.bind(a, 'long', {begins}a == a{ends})"))
        };
        assert_eq!(doubled(3), Ok(true));
        let exceeded = kontiki_cel::EvalError::CostExceeded.to_string();
        assert_eq!(doubled(40), Err(exceeded));
        assert!(doubled(100).is_err_and(|why| why.contains("max recursion depth exceeded")));
    }
}
