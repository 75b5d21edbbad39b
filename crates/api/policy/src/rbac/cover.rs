//! Whether the rules that a user holds cover the rules that they want to grant (upstream
//! `validation.Covers`).
//!
//! The granted rules are split into parts of one verb on one resource. A part is missing if no
//! single held rule covers it.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::rbac::v1::PolicyRule;
use kontiki_apimachinery::request_info::path_matches;

use super::{ALL, list};

/// The maximum number of parts into which the rules of a role are split. Further rules must be
/// covered as a whole.
const MAX_PARTS: usize = 500_000;
/// Stop looking for missing parts once they amount to this many bytes.
const MAX_MISSING_BYTES: usize = 64 * 1024;

/// One verb on one resource or URL.
#[derive(Debug, Clone, Copy)]
enum Part<'a> {
    Resource { verb: &'a str, group: &'a str, resource: &'a str, name: Option<&'a str> },
    Url { verb: &'a str, url: &'a str },
}

pub fn covers(owned: &[PolicyRule], granted: &[PolicyRule]) -> bool {
    missing(owned, granted).is_empty()
}

/// The parts of `granted` that `owned` does not cover, merged by resource. A long result is
/// truncated.
pub fn missing(owned: &[PolicyRule], granted: &[PolicyRule]) -> Vec<PolicyRule> {
    let mut missing = Vec::new();
    let mut missing_bytes = 0;
    let mut parts_left = MAX_PARTS;
    for rule in granted {
        if owned.iter().any(|held| covers_whole(held, rule)) {
            continue;
        }
        let Some(left) = parts_left.checked_sub(count_parts(rule)) else {
            missing.push(rule.clone());
            continue;
        };
        parts_left = left;
        for part in parts(rule).filter(|part| !owned.iter().any(|held| covers_part(held, part))) {
            missing_bytes += part.size_bytes();
            missing.push(part.into_rule());
            if missing_bytes >= MAX_MISSING_BYTES {
                return compact(missing);
            }
        }
    }
    compact(missing)
}

/// The iterations that `parts` takes. An empty list yields no parts, but the lists around it are
/// still walked.
fn count_parts(rule: &PolicyRule) -> usize {
    let lists = [&rule.api_groups, &rule.resources, &rule.resource_names];
    let resource_count =
        lists.into_iter().map(|values| list(values).len().max(1)).fold(1, usize::saturating_mul);
    resource_count
        .saturating_add(list(&rule.non_resource_urls).len())
        .saturating_mul(rule.verbs.len().max(1))
}

/// Whether one rule covers another without splitting it: the fast path for administrators.
fn covers_whole(owned: &PolicyRule, rule: &PolicyRule) -> bool {
    let within = |held: &[String], requested: &[String]| {
        let held: BTreeSet<&str> = held.iter().map(String::as_str).collect();
        held.contains(ALL) || requested.iter().all(|value| held.contains(value.as_str()))
    };
    // Unlike in the other lists, `*` is not a wildcard among names.
    let names: BTreeSet<&String> = list(&owned.resource_names).iter().collect();
    let requested_names = list(&rule.resource_names);
    within(&owned.verbs, &rule.verbs)
        && within(list(&owned.api_groups), list(&rule.api_groups))
        && within(list(&owned.resources), list(&rule.resources))
        && list(&rule.non_resource_urls)
            .iter()
            .all(|path| list(&owned.non_resource_urls).iter().any(|url| path_matches(url, path)))
        && (names.is_empty()
            || (!requested_names.is_empty()
                && requested_names.iter().all(|name| names.contains(name))))
}

fn parts(rule: &PolicyRule) -> impl Iterator<Item = Part<'_>> {
    let names = list(&rule.resource_names);
    let names: Vec<Option<&str>> = if names.is_empty() {
        vec![None]
    } else {
        names.iter().map(|name| Some(name.as_str())).collect()
    };
    let resources = list(&rule.api_groups).iter().flat_map(move |group| {
        let names = names.clone();
        list(&rule.resources).iter().flat_map(move |resource| {
            let names = names.clone();
            rule.verbs.iter().flat_map(move |verb| {
                names.clone().into_iter().map(move |name| Part::Resource {
                    verb,
                    group,
                    resource,
                    name,
                })
            })
        })
    });
    let urls = list(&rule.non_resource_urls)
        .iter()
        .flat_map(|url| rule.verbs.iter().map(move |verb| Part::Url { verb, url }));
    resources.chain(urls)
}

fn covers_part(owned: &PolicyRule, part: &Part<'_>) -> bool {
    let has = |values: &[String], value: &str| values.iter().any(|v| v == ALL || v == value);
    match *part {
        Part::Url { verb, url } => {
            has(&owned.verbs, verb)
                && list(&owned.non_resource_urls).iter().any(|held| path_matches(held, url))
        }
        Part::Resource { verb, group, resource, name } => {
            let any = resource.split_once('/').map(|(_, subresource)| format!("*/{subresource}"));
            let resources = list(&owned.resources);
            let names = list(&owned.resource_names);
            has(&owned.verbs, verb)
                && has(list(&owned.api_groups), group)
                && (has(resources, resource) || any.is_some_and(|any| resources.contains(&any)))
                && (names.is_empty()
                    || name.is_some_and(|name| names.iter().any(|held| held == name)))
        }
    }
}

impl Part<'_> {
    /// Roughly the length of its description.
    fn size_bytes(self) -> usize {
        const PUNCTUATION_BYTES: usize = 16;
        PUNCTUATION_BYTES
            + match self {
                Self::Url { verb, url } => verb.len() + url.len(),
                Self::Resource { verb, group, resource, name } => {
                    verb.len() + group.len() + resource.len() + name.map_or(0, str::len)
                }
            }
    }

    fn into_rule(self) -> PolicyRule {
        let one = |text: &str| Some(vec![text.to_owned()]);
        match self {
            Self::Url { verb, url } => PolicyRule {
                verbs: vec![verb.to_owned()],
                non_resource_urls: one(url),
                ..PolicyRule::default()
            },
            Self::Resource { verb, group, resource, name } => PolicyRule {
                verbs: vec![verb.to_owned()],
                api_groups: one(group),
                resources: one(resource),
                resource_names: name.and_then(one),
                ..PolicyRule::default()
            },
        }
    }
}

/// Merges the rules for the same resource into one rule with all their verbs.
fn compact(rules: Vec<PolicyRule>) -> Vec<PolicyRule> {
    let is_one = |values: &Option<Vec<String>>| list(values).len() == 1;
    let mut compacted = Vec::new();
    let mut by_resource: BTreeMap<(String, String, Option<String>), PolicyRule> = BTreeMap::new();
    for rule in rules {
        let is_simple = is_one(&rule.api_groups)
            && is_one(&rule.resources)
            && list(&rule.resource_names).len() <= 1
            && list(&rule.non_resource_urls).is_empty();
        if !is_simple {
            compacted.push(rule);
            continue;
        }
        let name = list(&rule.resource_names).first().cloned();
        let key = (list(&rule.api_groups)[0].clone(), list(&rule.resources)[0].clone(), name);
        match by_resource.get_mut(&key) {
            Some(held) => held.verbs.extend(rule.verbs),
            None => {
                by_resource.insert(key, rule);
            }
        }
    }
    compacted.extend(by_resource.into_values());
    compacted
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::describe;
    use super::super::tests::rule;
    use super::*;

    fn describe_missing(owned: &[PolicyRule], granted: PolicyRule) -> Vec<String> {
        missing(owned, &[granted]).iter().map(describe).collect()
    }

    #[test]
    fn missing_list_is_truncated_for_huge_roles() {
        let names: Vec<String> = (0..40).map(|idx| format!("n{idx}")).collect();
        let wide = rule(json!({"verbs": names, "apiGroups": names, "resources": names}));
        let missing = missing(&[], &vec![wide; 1_000]);
        assert!((1..1_000).contains(&missing.len()), "{}", missing.len());
    }

    #[test]
    fn star_in_resource_names_covers_no_other_name() {
        let named = |name: &str| {
            rule(
                json!({"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"], "resourceNames": [name]}),
            )
        };
        assert!(covers_whole(&named("*"), &named("*")));
        assert!(!covers_whole(&named("*"), &named("admin-token")));
    }

    #[test]
    fn rules_are_covered_part_by_part() {
        let owned = [
            rule(json!({"verbs": ["get", "list"], "apiGroups": [""], "resources": ["pods"]})),
            rule(json!({"verbs": ["*"], "apiGroups": [""], "resources": ["*/scale"]})),
            rule(json!({"verbs": ["get"], "apiGroups": ["*"], "resources": ["secrets"],
                "resourceNames": ["a"]})),
            rule(json!({"verbs": ["get"], "nonResourceURLs": ["/apis/*"]})),
        ];
        let granted =
            json!({"verbs": ["get", "list", "watch"], "apiGroups": [""], "resources": ["pods"]});
        assert_eq!(
            describe_missing(&owned, rule(granted)),
            [r#"{APIGroups:[""], Resources:["pods"], Verbs:["watch"]}"#]
        );
        for covered in [
            json!({"verbs": ["list"], "apiGroups": [""], "resources": ["pods", "x/scale"]}),
            json!({"verbs": ["get"], "apiGroups": ["x"], "resources": ["secrets"],
                "resourceNames": ["a"]}),
            json!({"verbs": ["get"], "nonResourceURLs": ["/apis/x", "/apis/y*"]}),
            json!({"verbs": []}),
        ] {
            assert!(covers(&owned, &[rule(covered.clone())]), "{covered}");
        }
        for uncovered in [
            json!({"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"]}),
            json!({"verbs": ["*"], "apiGroups": [""], "resources": ["pods"]}),
            json!({"verbs": ["get"], "apiGroups": ["*"], "resources": ["pods"]}),
            json!({"verbs": ["get"], "nonResourceURLs": ["/apis"]}),
            json!({"verbs": ["get"], "nonResourceURLs": ["*"]}),
        ] {
            assert!(!covers(&owned, &[rule(uncovered.clone())]), "{uncovered}");
        }
    }

    #[test]
    fn resource_wildcard_does_not_cover_non_resource_urls() {
        let all = [rule(json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}))];
        assert!(covers(
            &all,
            &[rule(json!({"verbs": ["*"], "apiGroups": ["*"],
            "resources": ["*"]}))]
        ));
        assert!(!covers(&all, &[rule(json!({"verbs": ["*"], "nonResourceURLs": ["*"]}))]));
    }

    #[test]
    fn rule_with_too_many_parts_is_reported_whole() {
        let many: Vec<String> = (0..400).map(|n| n.to_string()).collect();
        let huge = rule(json!({"verbs": many, "apiGroups": many, "resources": many}));
        assert_eq!(missing(&[], std::slice::from_ref(&huge)), [huge]);
    }
}
