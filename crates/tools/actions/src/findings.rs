//! Reads findings with `GET /findings`. A finding is a problem that the health checks on the
//! control plane's leader have detected. The response only has the findings that the user may see.

use anyhow::{Context as _, Result};
use kontiki_client::api::ApiClient;
use kontiki_client::history::ObjectRef;
use kontiki_client::https::Response;
use kontiki_client::objects::ObjectClient;
use kontiki_findings::{Check, Finding, Report};

use crate::explain::Cause;

const PATH: &str = "/findings";

/// Returns the findings of the whole cluster, or `None` if the server is too old to report
/// findings.
pub async fn get(client: &ApiClient) -> Result<Option<Report>> {
    decode(&client.get(PATH).await?)
}

/// Like [`get`], but returns the leader's last report, and so does not wait for new checks.
pub async fn get_cached(client: &ApiClient) -> Result<Option<Report>> {
    decode(&client.get(&format!("{PATH}?cached=true")).await?)
}

/// Like [`get`], for one namespace, or for the whole cluster if `namespace` is empty.
pub async fn in_namespace(objects: &ObjectClient, namespace: &str) -> Result<Option<Report>> {
    let path = format!("{PATH}?namespace={namespace}");
    decode(&objects.send("GET", &path, None).await?)
}

/// The findings on one object.
pub async fn of_object(objects: &ObjectClient, object: &ObjectRef) -> Result<Vec<Finding>> {
    let report = in_namespace(objects, &object.namespace).await?;
    let mut findings = report.map_or_else(Vec::new, |it| it.findings);
    findings.retain(|Finding { object: it, .. }| {
        it.kind == object.resource.kind
            && it.namespace == object.namespace
            && it.name == object.name
    });
    Ok(findings)
}

/// Whether a finding is worth showing in addition to the `causes` that the `explain` module has
/// found. The health checks of workloads and routes use the same logic as `explain`, so their
/// findings add nothing once `explain` has found a cause.
pub fn adds_to(finding: &Finding, causes: &[Cause]) -> bool {
    let is_shared = [Check::WORKLOADS, Check::JOBS, Check::PODS, Check::ROUTES];
    let is_shared = is_shared.contains(&finding.check);
    !causes.iter().any(|it| is_shared || finding.cause.contains(it.summary.trim_end_matches('.')))
}

fn decode(response: &Response) -> Result<Option<Report>> {
    // A server without this endpoint responds with 404 to administrators, and with 403 to others.
    if matches!(response.code, 403 | 404) {
        return Ok(None);
    }
    response.check()?;
    serde_json::from_slice(&response.body).map(Some).context("cannot decode the cluster's findings")
}

#[cfg(test)]
mod tests {
    use kontiki_findings::Severity;

    use super::*;

    #[test]
    fn finding_adds_to_causes_unless_they_say_the_same() {
        let adds = |check, summaries: &[&str]| {
            let object = kontiki_findings::ObjectRef::node("a");
            let finding = kontiki_findings::testing::finding(
                check,
                object,
                Severity::Error,
                "",
                "It is full: 99%.",
                "",
            );
            let cause = |it: &&str| Cause { summary: it.to_string(), ..Cause::default() };
            adds_to(&finding, &summaries.iter().map(cause).collect::<Vec<_>>())
        };
        assert!(adds(Check::WORKLOADS, &[]) && !adds(Check::WORKLOADS, &["It crashes."]));
        assert!(adds(Check::DISK, &["It crashes."]) && !adds(Check::DISK, &["It is full."]));
    }
}
