//! The Pod Security Standards: the checks of each level and version, and the namespace labels that
//! select them.
//!
//! The checks, their ids and their messages follow upstream's `pod-security-admission/policy`. The
//! API server's admission plugin decides when to evaluate them.

mod baseline;
mod restricted;
mod visit;

use std::collections::BTreeMap;
use std::fmt;

use k8s_openapi::api::core::v1::PodSpec;
use kontiki_apimachinery::field_error::FieldError;
use serde_json::Value;

/// The latest minor version in which a check changed. Later versions behave the same.
const NEWEST_MINOR: u32 = 37;
const PREFIX: &str = "pod-security.kubernetes.io/";

/// A Pod Security level, ordered from least to most restrictive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Unrestricted.
    #[default]
    Privileged,
    /// Prevents known privilege escalations.
    Baseline,
    /// Also requires pod hardening best practices.
    Restricted,
}

/// The Kubernetes version whose checks apply.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Version {
    #[default]
    Latest,
    /// `v1.N`.
    Minor(u32),
}

/// A level at a version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Standard {
    pub level: Level,
    pub version: Version,
}

/// The standard of each mode that a namespace's labels select.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Policy {
    /// Violating pods are rejected.
    pub enforce: Standard,
    /// Violations are recorded in the audit log.
    pub audit: Standard,
    /// Violations are returned to the client as warnings.
    pub warn: Standard,
}

impl Level {
    fn parse(text: &str) -> Option<Self> {
        match text {
            "privileged" => Some(Self::Privileged),
            "baseline" => Some(Self::Baseline),
            "restricted" => Some(Self::Restricted),
            _ => None,
        }
    }
}

impl Version {
    fn parse(text: &str) -> Option<Self> {
        if text == "latest" {
            return Some(Self::Latest);
        }
        let minor = text.strip_prefix("v1.")?;
        let is_canonical = minor == "0" || !minor.starts_with(['0', '+']);
        if !is_canonical {
            return None;
        }
        minor.parse().ok().map(Self::Minor)
    }

    fn minor(self) -> u32 {
        match self {
            Self::Latest => NEWEST_MINOR,
            Self::Minor(minor) => minor.min(NEWEST_MINOR),
        }
    }
}

impl fmt::Display for Standard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = match self.level {
            Level::Privileged => "privileged",
            Level::Baseline => "baseline",
            Level::Restricted => "restricted",
        };
        match self.version {
            Version::Latest => write!(f, "{level}:latest"),
            Version::Minor(minor) => write!(f, "{level}:v1.{minor}"),
        }
    }
}

impl Policy {
    /// Parses a namespace's labels, and returns the errors of invalid ones. An invalid level counts
    /// as `restricted` for `enforce`, and as `privileged` for `audit` and `warn`.
    pub fn from_labels(namespace: &Value) -> (Self, Vec<FieldError>) {
        let mut policy = Self::default();
        let mut errors = Vec::new();
        let label = |name: &str| {
            namespace.pointer("/metadata/labels")?.get(format!("{PREFIX}{name}"))?.as_str()
        };
        let mut reject = |name: &str, value: &str, detail: &str| {
            let field = format!("metadata.labels[{PREFIX}{name}]");
            errors.push(FieldError::invalid(field, value, detail));
        };
        let mut enforces = false;
        for (mode, standard, fallback) in [
            ("enforce", &mut policy.enforce, Level::Restricted),
            ("audit", &mut policy.audit, Level::Privileged),
            ("warn", &mut policy.warn, Level::Privileged),
        ] {
            if let Some(text) = label(mode) {
                let level = Level::parse(text);
                if level.is_none() {
                    reject(mode, text, "must be one of privileged, baseline, restricted");
                }
                enforces |= mode == "enforce" && level.is_some();
                standard.level = level.unwrap_or(fallback);
            }
            let version = format!("{mode}-version");
            if let Some(text) = label(&version) {
                let parsed = Version::parse(text);
                if parsed.is_none() {
                    reject(&version, text, "must be \"latest\" or \"v1.x\"");
                }
                standard.version = parsed.unwrap_or_default();
            }
        }
        // `warn` defaults to the enforced standard.
        if enforces && label("warn").is_none() && policy.enforce.level > policy.warn.level {
            policy.warn.level = policy.enforce.level;
            if label("warn-version").is_none() {
                policy.warn.version = policy.enforce.version;
            }
        }
        (policy, errors)
    }

    /// Whether the policy allows everything.
    pub fn is_privileged(&self) -> bool {
        let standards = [self.enforce, self.audit, self.warn];
        standards.iter().all(|standard| standard.level == Level::Privileged)
    }
}

/// The parts of a pod or pod template that the checks read.
pub struct PodView<'a> {
    pub annotations: &'a BTreeMap<String, String>,
    pub spec: &'a PodSpec,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Violation {
    reason: String,
    detail: String,
}

/// The failed checks of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violations(Vec<Violation>);

impl Violations {
    /// The short reasons, by which pods with the same violations are grouped.
    pub fn reasons(&self) -> String {
        let reasons: Vec<&str> = self.0.iter().map(|violation| violation.reason.as_str()).collect();
        reasons.join(", ")
    }

    /// The reasons with their details.
    pub fn details(&self) -> String {
        let details =
            self.0.iter().map(|violation| format!("{} ({})", violation.reason, violation.detail));
        details.collect::<Vec<_>>().join(", ")
    }
}

type CheckFn = fn(&PodView<'_>) -> Option<Violation>;

/// A check, with its implementation for each range of versions.
struct Check {
    id: &'static str,
    /// Each implementation with the first minor version that it applies to, in ascending order.
    versions: &'static [(u32, CheckFn)],
    /// The ids of the baseline checks that this one replaces.
    overrides: &'static [&'static str],
}

impl Check {
    fn for_version(&self, minor: u32) -> Option<CheckFn> {
        self.versions.iter().rev().find(|(since, _)| *since <= minor).map(|(_, check)| *check)
    }
}

/// Evaluates a pod against a standard. Returns `None` if it passes.
pub fn evaluate(standard: Standard, pod: &PodView<'_>) -> Option<Violations> {
    let minor = standard.version.minor();
    let restricted: &[Check] = match standard.level {
        Level::Privileged => return None,
        Level::Baseline => &[],
        Level::Restricted => restricted::CHECKS,
    };
    let is_overridden = |id: &str| {
        restricted
            .iter()
            .filter(|check| check.for_version(minor).is_some())
            .any(|check| check.overrides.contains(&id))
    };
    let violations: Vec<Violation> = baseline::CHECKS
        .iter()
        .filter(|check| !is_overridden(check.id))
        .chain(restricted)
        .filter_map(|check| check.for_version(minor)?(pod))
        .collect();
    (!violations.is_empty()).then_some(Violations(violations))
}

#[cfg(test)]
mod tests;
