//! Limits the estimated cost of a definition's CEL rules, for each expression and for all of a
//! version together (upstream's `StaticEstimatedCostLimit` and `StaticEstimatedCRDCostLimit`).
//!
//! A rule below a list is evaluated once per item, so its cost is multiplied by the list's maximum
//! length.

use kontiki_apimachinery::field_error::FieldError;
use kontiki_scheme::custom::rules::{ExpressionCost, max_cardinality, max_elements};
use kontiki_scheme::custom::structural::Structural;

const EXPRESSION_LIMIT: u64 = 10_000_000;
const VERSION_LIMIT: u64 = 100_000_000;
/// The maximum number of expressions that are reported if a version is too expensive.
const MAX_REPORTED: usize = 4;

/// The maximum number of values that a schema has in one object, or `None` if it is unbounded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cardinality(Option<u64>);

impl Cardinality {
    /// The cardinality of the root schema.
    pub(super) const ONE: Self = Self(Some(1));

    /// The cardinality within the lists or maps of a schema.
    pub(super) fn inside(self, schema: &Structural) -> Self {
        let both = self.0.zip(max_elements(schema));
        Self(both.map(|(outer, inner)| outer.saturating_mul(inner)))
    }
}

/// The accumulated cost of a version's expressions.
#[derive(Debug, Default)]
pub(super) struct Costs {
    total: u64,
    most_expensive: Vec<(u64, String)>,
}

impl Costs {
    /// Adds the costs of a schema's expressions, and reports those that are too expensive.
    pub(super) fn count(
        &mut self,
        schema: &Structural,
        is_resource: bool,
        cardinality: Cardinality,
        priced: Vec<ExpressionCost>,
    ) -> Vec<FieldError> {
        let mut errors = Vec::new();
        if priced.is_empty() {
            return errors;
        }
        let times = cardinality.0.unwrap_or_else(|| max_cardinality(schema, is_resource));
        for ExpressionCost { path, field: what, cost } in priced {
            // Upstream counts a `messageExpression` once, regardless of the cardinality.
            let cost = match what {
                "rule" => cost.saturating_mul(times),
                _ => cost,
            };
            if cost > EXPRESSION_LIMIT {
                let detail = exceeded(&format!("estimated {what} cost"), cost, EXPRESSION_LIMIT);
                errors.push(FieldError::forbidden(path.clone(), detail));
            }
            self.total = self.total.saturating_add(cost);
            if cost < VERSION_LIMIT / 100 {
                continue;
            }
            self.most_expensive.push((cost, path));
            self.most_expensive.sort_by(|(a, _), (b, _)| b.cmp(a));
            self.most_expensive.truncate(MAX_REPORTED);
        }
        errors
    }

    /// Reports the most expensive expressions if the total exceeds the limit.
    pub(super) fn finish(self, path: &str) -> Vec<FieldError> {
        if self.total <= VERSION_LIMIT {
            return Vec::new();
        }
        const CONTRIBUTED: &str = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
        let mut errors: Vec<FieldError> = self
            .most_expensive
            .into_iter()
            .map(|(_, path)| FieldError::forbidden(path, CONTRIBUTED))
            .collect();
        let what = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        let detail = exceeded(what, self.total, VERSION_LIMIT);
        errors.push(FieldError::forbidden(path, detail));
        errors
    }
}

#[expect(clippy::cast_precision_loss, reason = "the factor is only displayed")]
fn exceeded(what: &str, cost: u64, limit: u64) -> String {
    let factor = cost as f64 / limit as f64;
    let factor = if factor > 100.0 {
        "more than 100x".to_owned()
    } else if factor < 1.5 {
        format!("{factor:.6}x")
    } else {
        format!("{factor:.1}x")
    };
    format!(
        "{what} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared)"
    )
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::defaults::DefaultsBudget;
    use super::super::schema::validate;
    use crate::testing::texts;

    /// The errors of a schema with a rule on a list.
    fn errors_for(list: Value, rule: &str) -> Vec<String> {
        let rules = json!([{"rule": rule}]);
        let mut list = list;
        list["type"] = json!("array");
        list["items"] = json!({"type": "string", "maxLength": 10});
        let schema = json!({"type": "object", "properties": {"spec": {"type": "object",
            "x-kubernetes-validations": rules, "properties": {"list": list}}}});
        texts(&validate("s", &schema, false, &mut DefaultsBudget::new()))
    }

    #[test]
    fn rule_with_unbounded_cost_is_rejected() {
        let rule = "self.list.all(x, self.list.all(y, x == y))";
        let detail = "exceeds budget by factor of more than 100x (try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared)";
        let path = "s.properties[spec].x-kubernetes-validations[0].rule";
        let total = "rule cost total for entire OpenAPIv3 schema";
        let expected = [
            format!("{path}: Forbidden: estimated rule cost {detail}"),
            format!(
                "{path}: Forbidden: contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema"
            ),
            format!("s: Forbidden: x-kubernetes-validations estimated {total} {detail}"),
        ];
        assert_eq!(errors_for(json!({}), rule), expected);
        assert_eq!(errors_for(json!({"maxItems": 100}), rule), [""; 0]);
        assert_eq!(errors_for(json!({}), "self.list.size() < 10"), [""; 0]);
    }

    #[test]
    fn rule_below_a_list_is_charged_per_item() {
        let item = |max: Value| {
            let mut list = json!({"type": "array", "items": {"type": "object", "properties": {"name": {"type": "string"}},
                "x-kubernetes-validations": [{"rule": "self.name == 'a' && self.name.contains('b')"}]}});
            if !max.is_null() {
                list["maxItems"] = max;
            }
            let schema = json!({"type": "object", "properties": {"list": list}});
            validate("s", &schema, false, &mut DefaultsBudget::new()).len()
        };
        assert_eq!(item(json!(10)), 0);
        assert!(item(Value::Null) > 0, "an unbounded list is as long as a request allows");
    }
}
