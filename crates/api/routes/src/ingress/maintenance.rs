//! Reads the annotations that give an Ingress a maintenance page.

use k8s_openapi::api::networking::v1::Ingress;
use kontiki_apimachinery::meta::annotation;

use super::is_acme_challenge;
use super::syntax::{BOOL, SECONDS, Syntax};
use crate::policy::Maintenance;
use crate::problem::quote;
use crate::{Problem, Rule};

/// While this annotation is `true`, the proxies answer requests with the maintenance page.
pub const SWITCH: &str = "kontiki.io/maintenance";
/// The HTML of the page. An Ingress with this annotation also shows the page while its Service has
/// no ready pod.
pub const PAGE: &str = "kontiki.io/maintenance-page";
/// The value of the page's `Retry-After` header, in seconds.
pub const RETRY_AFTER: &str = "kontiki.io/maintenance-retry-after";

const DEFAULT_RETRY_AFTER_S: u32 = 300;
/// The page of an Ingress that has none of its own.
pub const DEFAULT_PAGE: &str = "<!DOCTYPE html>
<html lang=\"en\">
<meta charset=\"utf-8\">
<meta name=\"viewport\" content=\"width=device-width\">
<title>Down for maintenance</title>
<h1>Down for maintenance</h1>
<p>Please try again later.</p>
</html>
";

/// Whether the maintenance page of an Ingress is switched on.
pub fn is_on(ingress: &Ingress) -> bool {
    setting(ingress, SWITCH, BOOL, &mut Vec::new()) == Some(true)
}

/// Returns `None` if the Ingress never shows a maintenance page.
pub(super) fn read(ingress: &Ingress, problems: &mut Vec<Problem>) -> Option<Maintenance> {
    let is_on = setting(ingress, SWITCH, BOOL, problems) == Some(true);
    let retry_after_s = setting(ingress, RETRY_AFTER, SECONDS, problems);
    let page = annotation(&ingress.metadata, PAGE).filter(|it| !it.trim().is_empty());
    (is_on || page.is_some()).then(|| Maintenance {
        is_on,
        page: page.unwrap_or(DEFAULT_PAGE).to_owned(),
        retry_after_s: retry_after_s.unwrap_or(DEFAULT_RETRY_AFTER_S),
    })
}

/// Removes the backends of all rules but those for ACME challenges. Older agents do not know the
/// maintenance page. Without backends they fail the requests, instead of passing them to the pods.
pub(super) fn remove_backends(rules: &mut [Rule]) {
    for rule in rules {
        if !rule.matches.iter().any(|it| is_acme_challenge(it.path.text())) {
            rule.backends.clear();
        }
    }
}

/// Reads an annotation. An invalid value is reported and ignored.
fn setting<T>(
    ingress: &Ingress,
    key: &str,
    syntax: Syntax<T>,
    problems: &mut Vec<Problem>,
) -> Option<T> {
    let value = annotation(&ingress.metadata, key).map(str::trim).filter(|it| !it.is_empty())?;
    let parsed = (syntax.parse)(value);
    if parsed.is_none() {
        problems.push(Problem::ignored(format!(
            "annotation {key} has the invalid value {}: expected {}. The annotation is ignored.",
            quote(value),
            syntax.expected
        )));
    }
    parsed
}
