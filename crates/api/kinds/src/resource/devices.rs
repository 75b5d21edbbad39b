//! Helpers for dynamic resource allocation: resolving a pod's `resourceClaims` (upstream's `resourceclaim` package), and
//! compiling device selectors.

use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::ResourceClaim;
use kontiki_base::resources::ResourceId;
use kontiki_cel::{CompileError, Environment, Program, Type};

pub const CLAIMS: &ResourceId = kontiki_base::resources::RESOURCE_CLAIMS;
/// The finalizer of an allocated claim.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// The annotation of a claim created from a template, with the claim's name in the pod's `resourceClaims`.
pub const POD_CLAIM_ANNOTATION: &str = "resource.kubernetes.io/pod-claim-name";
/// The maximum number of pods that a claim can be reserved for.
pub const MAX_CONSUMERS: usize = 256;

/// The CEL variable that holds the device in a selector.
pub const DEVICE_VARIABLE: &str = "device";

/// Compiles the CEL expression of a device selector.
pub fn compile_selector(expression: &str) -> Result<Program, CompileError> {
    compile_with(expression, Type::Dyn)
}

/// Checks a new device selector. Unlike a stored one, it may only name fields that a device has.
pub(crate) fn check_selector(expression: &str) -> Result<(), CompileError> {
    let by_domain = || Type::map(Type::String, Type::map(Type::String, Type::Dyn));
    let fields = [("driver", Type::String), ("attributes", by_domain()), ("capacity", by_domain())];
    let device =
        Type::object("kubernetes.DRADevice", fields.map(|(name, ty)| (name.to_owned(), ty)));
    compile_with(expression, device).map(drop)
}

fn compile_with(expression: &str, device: Type) -> Result<Program, CompileError> {
    let environment = Environment::new().with_variable(DEVICE_VARIABLE, device).with_bind();
    Program::compile_expecting(expression, &environment, &[Type::Bool])
}

/// The ResourceClaim that an entry of a pod's `resourceClaims` resolves to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResolvedClaim<'a> {
    /// The name of the claim.
    Claim(&'a str),
    /// The claim has not been created from its template yet.
    Pending,
    /// The pod's status records that no claim is needed.
    NotNeeded,
}

pub fn resolve_claim<'a>(pod: &'a Pod, entry: &'a PodResourceClaim) -> ResolvedClaim<'a> {
    if let Some(name) = &entry.resource_claim_name {
        return ResolvedClaim::Claim(name);
    }
    let status = pod.status.as_ref();
    let mut statuses =
        status.into_iter().flat_map(|status| status.resource_claim_statuses.iter().flatten());
    match statuses.find(|statuses| statuses.name == entry.name) {
        Some(statuses) => match &statuses.resource_claim_name {
            Some(name) => ResolvedClaim::Claim(name),
            None => ResolvedClaim::NotNeeded,
        },
        None => ResolvedClaim::Pending,
    }
}

/// The entries of a pod's `spec.resourceClaims`.
pub fn pod_claims(pod: &Pod) -> &[PodResourceClaim] {
    let spec = pod.spec.as_ref();
    spec.and_then(|spec| spec.resource_claims.as_deref()).unwrap_or_default()
}

pub fn is_reserved_for(claim: &ResourceClaim, pod_uid: &str) -> bool {
    let status = claim.status.as_ref();
    let mut consumers = status.into_iter().flat_map(|status| status.reserved_for.iter().flatten());
    consumers.any(|consumer| consumer.uid == pod_uid)
}

#[cfg(test)]
mod tests {
    use kontiki_cel::{Budget, Value, Variables};
    use serde_json::json;

    use super::*;

    fn evaluate(source: &str) -> Result<bool, String> {
        let program = compile_selector(source).map_err(|error| error.to_string())?;
        let device = json!({
            "driver": "gpu.example.com",
            "attributes": {"gpu.example.com": {"model": "a", "cores": 8}},
        });
        let variables = Variables::new().with(DEVICE_VARIABLE, Value::from_json(&device));
        let evaluate = program.evaluate_bool(&variables, &mut Budget::default());
        evaluate.map_err(|error| error.to_string())
    }

    #[test]
    fn selectors_support_cel_bind() {
        for source in [
            "cel.bind(gpu, device.attributes['gpu.example.com'], gpu.model == 'a' && gpu.cores > 4)",
            "cel.bind(x, 1, cel.bind(x, x + 1, x == 2) && x == 1)",
            "cel.bind(device, 1, device == 1) && device.driver == 'gpu.example.com'",
            "[1, 2].all(n, cel.bind(twice, n * 2, twice > n))",
            "cel.bind(unused, 1 / 0, true) && cel.bind(x, 1 / 0 == 1, x || true)",
        ] {
            assert_eq!(evaluate(source), Ok(true), "{source}");
        }
        let failed = evaluate("cel.bind(x, 1 / 0, x == 1)");
        assert_eq!(failed, Err("division by zero".to_owned()));
    }

    #[test]
    fn invalid_cel_bind_fails_to_compile() {
        for (source, expected) in [
            ("cel.bind(a.b, 1, true)", "must be simple identifiers"),
            ("cel.bind(x, 1, x == 'a')", "(int, string)"),
            ("cel.bind(x, 1, x)", "must evaluate to bool"),
            ("cel.bind(x, x, true)", "undeclared reference to 'x'"),
            ("cel.bind(x, 1, true) && x", "undeclared reference to 'x'"),
            ("cel.bind(x, true)", "undeclared reference to 'cel'"),
        ] {
            let error = evaluate(source).expect_err(source);
            assert!(error.contains(expected), "{source}: {error}");
        }
        let elsewhere = Program::compile("cel.bind(x, 1, x == 1)", &Environment::new());
        assert!(elsewhere.is_err(), "`cel.bind` is only available in device selectors");
    }

    #[test]
    fn nested_bindings_are_bounded() {
        let doubled = |times: usize| {
            let (begins, ends) = ("cel.bind(a, a + a, ".repeat(times), ")".repeat(times));
            evaluate(&format!("cel.bind(a, 'long', {begins}a == a{ends})"))
        };
        assert_eq!(doubled(3), Ok(true));
        let exceeded = kontiki_cel::EvalError::CostExceeded.to_string();
        assert_eq!(doubled(40), Err(exceeded));
        assert!(doubled(100).is_err_and(|error| error.contains("max recursion depth exceeded")));
    }
}
