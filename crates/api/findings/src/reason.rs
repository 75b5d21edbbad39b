//! The reasons of findings, such as `CrashLoop`.
//!
//! A module that raises findings declares their reasons with [`reasons!`](crate::reasons). The
//! declaration gives a finding its health check, its severity, its page of the manual and its hold
//! time, which is the delay before a notification is sent. A test of `kontiki-health` generates the
//! tables of `docs/reference/findings.md` from all declarations.

use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Check, Severity};

/// The declaration of a reason. Create it with [`reasons!`](crate::reasons).
#[derive(Debug, PartialEq, Eq)]
pub struct Reason {
    /// One word in CamelCase. Alerts and scripts match the name, so it must never change.
    pub name: &'static str,
    /// The checks that raise this reason. The first check is the default.
    pub checks: &'static [Check],
    pub severity: Severity,
    /// Says in which cases a check overrides `severity`. Only used in the generated docs.
    pub severity_note: Option<&'static str>,
    /// How long a finding must last before a notification is sent.
    pub hold: Duration,
    /// Says in which cases a check overrides `hold`. Only used in the generated docs.
    pub hold_note: Option<&'static str>,
    /// The page of the manual that explains the problem. It is written as an argument of
    /// `kontiki help`, such as `operate/nodes#drain-a-node`.
    pub page: &'static str,
    /// What the reason means, in Markdown. Only used in the generated docs.
    pub meaning: &'static str,
}

/// Declares the reasons of one module: a constant for each reason, and a list of them all.
///
/// Add the list of a new module to its crate's `declared_reasons`. A test of `kontiki-health` fails
/// until you do.
///
/// ```
/// use std::time::Duration;
///
/// use kontiki_findings::{Finding, ObjectRef, reasons};
///
/// reasons! {
///     list: REASONS;
///
///     STORE_FILLING {
///         name: "StoreFilling",
///         checks: [STORE],
///         severity: Warning,
///         severity_note: "error from 95%",
///         hold: Duration::from_mins(1),
///         page: "operate/out-of-space#the-store-fills-up",
///         meaning: "Objects use 80% of the store's quota.",
///     }
/// }
///
/// let cause = "The store is 85% full.";
/// let finding = Finding::new(STORE_FILLING, ObjectRef::cluster(), cause, "Delete objects.");
/// assert_eq!(finding.id(), "store:cluster");
/// ```
#[macro_export]
macro_rules! reasons {
    (
        list: $list:ident;
        $(
            $(#[$attribute:meta])*
            $visibility:vis $constant:ident {
                name: $name:literal,
                checks: [$($check:ident),+],
                severity: $severity:ident,
                $(severity_note: $severity_note:literal,)?
                hold: $hold:expr,
                $(hold_note: $hold_note:literal,)?
                page: $page:expr,
                meaning: $meaning:literal,
            }
        )+
    ) => {
        $(
            $(#[$attribute])*
            $visibility const $constant: &$crate::Reason = &$crate::Reason {
                name: $name,
                checks: &[$($crate::Check::$check),+],
                severity: $crate::Severity::$severity,
                severity_note: $crate::reasons!(@optional $($severity_note)?),
                hold: $hold,
                hold_note: $crate::reasons!(@optional $($hold_note)?),
                page: $page,
                meaning: $meaning,
            };
        )+
        pub(crate) const $list: &[&$crate::Reason] = &[$($constant),+];
    };
    (@optional) => { None };
    (@optional $note:literal) => { Some($note) };
}

/// The name of a finding's reason, as it is sent and stored. A newer replica can send a name that
/// this build does not declare, so decoding accepts any text.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ReasonName(Cow<'static, str>);

impl ReasonName {
    /// Wraps a name that another process has reported. That process may run a newer release.
    pub fn received(name: &str) -> Self {
        Self(Cow::Owned(name.to_owned()))
    }

    pub fn is(&self, reason: &Reason) -> bool {
        self.0 == reason.name
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&Reason> for ReasonName {
    fn from(reason: &Reason) -> Self {
        Self(Cow::Borrowed(reason.name))
    }
}

impl fmt::Display for ReasonName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
