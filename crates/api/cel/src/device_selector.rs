//! Compiles the expressions that select devices in DeviceClasses and ResourceClaims.

use crate::{CompileError, Environment, Program, Type};

/// The CEL variable that holds the device in a selector.
pub const DEVICE_VARIABLE: &str = "device";

/// Compiles the CEL expression of a device selector.
pub fn compile_selector(expression: &str) -> Result<Program, CompileError> {
    compile_with(expression, Type::Dyn)
}

/// Checks a new device selector. Unlike a stored one, it may only name fields that a device has.
pub fn check_selector(expression: &str) -> Result<(), CompileError> {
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{Budget, EvalError, Value, Variables};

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
            let begins = "cel.bind(a, a + a, ".repeat(times);
            let ends = ")".repeat(times);
            evaluate(&format!("cel.bind(a, 'long', {begins}a == a{ends})"))
        };
        assert_eq!(doubled(3), Ok(true));
        let exceeded = EvalError::CostExceeded.to_string();
        assert_eq!(doubled(40), Err(exceeded));
        assert!(doubled(100).is_err_and(|error| error.contains("max recursion depth exceeded")));
    }
}
