//! The CEL environments of admission: the variables that match conditions and admission policies
//! can use.

use super::{CompileError, Environment, Program, Type};

const AUTHORIZER: Type = Type::Opaque("kubernetes.authorization.Authorizer");
const RESOURCE_CHECK: Type = Type::Opaque("kubernetes.authorization.ResourceCheck");
/// The name of the object that holds an admission policy's variables.
pub const VARIABLES: &str = "variables";

/// `request`: an AdmissionRequest without its objects.
pub fn request_type() -> Type {
    let gvk = |last: &str| {
        let fields = ["group", "version", last].map(|field| (field, Type::String));
        Type::native("kubernetes.GroupVersion", fields)
    };
    let kind = gvk("kind");
    let resource = gvk("resource");
    let user = Type::native(
        "kubernetes.UserInfo",
        [
            ("username", Type::String),
            ("uid", Type::String),
            ("groups", Type::list(Type::String)),
            ("extra", Type::map(Type::String, Type::list(Type::String))),
        ],
    );
    Type::native(
        "kubernetes.AdmissionRequest",
        [
            ("kind", kind.clone()),
            ("resource", resource.clone()),
            ("subResource", Type::String),
            ("requestKind", kind),
            ("requestResource", resource),
            ("requestSubResource", Type::String),
            ("name", Type::String),
            ("namespace", Type::String),
            ("operation", Type::String),
            ("userInfo", user),
            ("dryRun", Type::Bool),
            ("options", Type::Dyn),
        ],
    )
}

/// The environment of a webhook's match conditions.
pub fn webhook_conditions_env() -> Environment {
    Environment::new()
        .with_variable("object", Type::Dyn)
        .with_variable("oldObject", Type::Dyn)
        .with_variable("request", request_type())
        .with_variable("namespaceObject", Type::Dyn)
        .with_variable("authorizer", AUTHORIZER)
        .with_variable("authorizer.requestResource", RESOURCE_CHECK)
}

/// The environment of an admission policy's match conditions.
pub fn policy_conditions_env(has_params: bool) -> Environment {
    let environment = webhook_conditions_env();
    if has_params { environment.with_variable("params", Type::Dyn) } else { environment }
}

/// The environment of an admission policy's expressions. The caller adds the policy's variables in
/// their order.
pub fn policy_env(has_params: bool) -> Environment {
    policy_conditions_env(has_params).with_lazy(VARIABLES)
}

/// `namespaceObject`, with the fields that upstream declares.
fn namespace_type() -> Type {
    let strings = Type::list(Type::String);
    let pairs = Type::map(Type::String, Type::String);
    let metadata = [
        ("name", Type::String),
        ("generateName", Type::String),
        ("namespace", Type::String),
        ("labels", pairs.clone()),
        ("annotations", pairs),
        ("UID", Type::String),
        ("creationTimestamp", Type::Timestamp),
        ("deletionGracePeriodSeconds", Type::Int),
        ("deletionTimestamp", Type::Timestamp),
        ("generation", Type::Int),
        ("resourceVersion", Type::String),
        ("finalizers", strings.clone()),
    ];
    let condition = [
        ("status", Type::String),
        ("type", Type::String),
        ("lastTransitionTime", Type::Timestamp),
        ("message", Type::String),
        ("reason", Type::String),
    ];
    let conditions = Type::list(Type::native("kubernetes.NamespaceCondition", condition));
    let status = [("conditions", conditions), ("phase", Type::String)];
    let spec = [("finalizers", strings)];
    let parts = [
        ("metadata", Type::native("kubernetes.NamespaceMetadata", metadata)),
        ("spec", Type::native("kubernetes.NamespaceSpec", spec)),
        ("status", Type::native("kubernetes.NamespaceStatus", status)),
    ];
    Type::native("kubernetes.Namespace", parts)
}

/// Adapts an admission environment for validating new expressions; see [`Environment::strict`].
pub fn for_new_expressions(environment: Environment) -> Environment {
    environment.with_variable("namespaceObject", namespace_type()).strict()
}

/// Compiles an expression that must evaluate to a boolean.
pub fn compile_condition(source: &str, environment: &Environment) -> Result<Program, CompileError> {
    Program::compile_expecting(source, environment, &[Type::Bool])
}

/// The environment of message expressions: that of validations without the authorizer.
pub fn without_authorizer(environment: &Environment) -> Environment {
    environment
        .clone()
        .without_variable("authorizer")
        .without_variable("authorizer.requestResource")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_fields_are_not_escaped() {
        let read = |source: &str| compile_condition(source, &webhook_conditions_env());
        assert!(read("has(request.namespace) && request.namespace != 'x'").is_ok());
        assert!(read("request.__namespace__ != 'x'").is_err());
    }
}
