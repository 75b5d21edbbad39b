//! Label selectors in a canonical, ordered form, so that pods with equal selectors share a counter.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kontiki_apimachinery::selector::Lookup;

pub type Labels = BTreeMap<String, String>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Requirement {
    key: String,
    operator: Operator,
    values: Vec<String>,
}

impl Requirement {
    fn new(key: &str, operator: Operator, values: Vec<String>) -> Self {
        Self { key: key.to_owned(), operator, values }
    }

    fn equals((key, value): (&String, &String)) -> Self {
        Self::new(key, Operator::In, vec![value.clone()])
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Operator {
    In,
    NotIn,
    Exists,
    DoesNotExist,
}

/// A label selector, whose requirements must all hold. `None` matches nothing, like an absent
/// selector.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Selector(Option<Vec<Requirement>>);

impl Selector {
    /// An absent selector matches nothing, and an empty one matches everything.
    pub fn new(selector: Option<&LabelSelector>) -> Self {
        let Some(selector) = selector else {
            return Self(None);
        };
        let labels = selector.match_labels.iter().flatten();
        let mut requirements: Vec<_> = labels.map(Requirement::equals).collect();
        for expression in selector.match_expressions.iter().flatten() {
            let operator = match expression.operator.as_str() {
                "In" => Operator::In,
                "NotIn" => Operator::NotIn,
                "Exists" => Operator::Exists,
                "DoesNotExist" => Operator::DoesNotExist,
                _ => return Self(None),
            };
            let mut values = expression.values.clone().unwrap_or_default();
            values.sort();
            requirements.push(Requirement::new(&expression.key, operator, values));
        }
        requirements.sort();
        Self(Some(requirements))
    }

    /// A selector that requires all of these labels.
    pub fn from_labels(labels: &Labels) -> Self {
        Self(Some(labels.iter().map(Requirement::equals).collect()))
    }

    /// Adds the requirements of `other`. Has no effect if either selector matches nothing.
    pub fn and(mut self, other: &Self) -> Self {
        if let (Some(requirements), Some(more)) = (&mut self.0, &other.0) {
            requirements.extend(more.iter().cloned());
            requirements.sort();
            requirements.dedup();
        }
        self
    }

    /// Whether the selector has no requirements, and so matches everything.
    pub fn is_empty(&self) -> bool {
        self.0.as_ref().is_some_and(Vec::is_empty)
    }

    /// Requires `keys` to have the same values as in `labels` (`matchLabelKeys`), or other values
    /// (`mismatchLabelKeys`).
    pub fn with_label_keys(self, keys: Option<&[String]>, labels: &Labels, same: bool) -> Self {
        let operator = if same { Operator::In } else { Operator::NotIn };
        let requirements = keys.into_iter().flatten().filter_map(|key| {
            let value = labels.get(key)?.clone();
            Some(Requirement::new(key, operator, vec![value]))
        });
        self.and(&Self(Some(requirements.collect())))
    }

    /// The keys that a matching object must have, each with the values that it may have.
    pub fn required_labels(&self) -> impl Iterator<Item = (&str, &[String])> {
        self.0
            .iter()
            .flatten()
            .filter(|it| it.operator == Operator::In)
            .map(|it| (it.key.as_str(), it.values.as_slice()))
    }

    pub fn matches(&self, labels: &impl Lookup) -> bool {
        self.0.as_ref().is_some_and(|requirements| {
            requirements.iter().all(|requirement| {
                let value = labels.lookup(&requirement.key);
                let listed =
                    value.is_some_and(|value| requirement.values.iter().any(|it| it == value));
                match requirement.operator {
                    Operator::In => listed,
                    Operator::NotIn => !listed,
                    Operator::Exists => value.is_some(),
                    Operator::DoesNotExist => value.is_none(),
                }
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_selector_matches_nothing_and_empty_selector_matches_everything() {
        let labels = Labels::from([("app".into(), "web".into())]);
        assert!(!Selector::new(None).matches(&labels));
        let all = Selector::new(Some(&LabelSelector::default()));
        assert!(all.matches(&labels));
        let keys = vec!["app".to_owned()];
        for same in [true, false] {
            let selector = all.clone().with_label_keys(Some(&keys), &labels, same);
            assert_eq!(selector.matches(&labels), same);
        }
    }
}
