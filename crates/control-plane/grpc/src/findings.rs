//! Implements `FindingService`, which reports the problems that the health checks have found.

use std::sync::Arc;

use kontiki_apiserver::{ApiServer, FindingsSource, Freshness};
use kontiki_findings::{Finding, ObjectRef, Report, Severity};
use kontiki_proto::api::v2 as proto;
use kontiki_proto::api::v2::finding_service_server::{FindingService, FindingServiceServer};
use prost::Message as _;
use tonic::{Request, Response};

use crate::MAX_MESSAGE_BYTES;
use crate::interceptor::{CallInterceptor, RequestAttributes};
use crate::wire::{CompressOnRequest, public};

pub struct Service {
    interceptor: CallInterceptor,
    source: Arc<dyn FindingsSource>,
}

pub fn service(
    api: ApiServer,
    source: Arc<dyn FindingsSource>,
) -> CompressOnRequest<FindingServiceServer<Service>> {
    public!(FindingServiceServer::new(Service { interceptor: CallInterceptor::new(api), source }))
}

#[tonic::async_trait]
impl FindingService for Service {
    async fn list_findings(
        &self,
        request: Request<proto::ListFindingsRequest>,
    ) -> Result<Response<proto::ListFindingsResponse>, tonic::Status> {
        let method = "/kontiki.api.v2.FindingService/ListFindings";
        let context = self.interceptor.context(method, &request).await?;
        let proto::ListFindingsRequest { namespace, cached } = request.into_inner();
        let freshness = if cached { Freshness::Cached } else { Freshness::New };
        let call = self.interceptor.api.findings(&context, &*self.source, &namespace, freshness);
        let report =
            self.interceptor.unary(&context, &RequestAttributes::call(method), call).await?;
        Ok(report.map(response))
    }
}

fn response(report: Report) -> proto::ListFindingsResponse {
    let checks = report.checks.into_iter().map(|coverage| proto::CheckCoverage {
        check: coverage.check.as_str().to_owned(),
        summary: coverage.summary,
        unchecked: coverage.unchecked,
    });
    let mut response = proto::ListFindingsResponse {
        checked_unix_ms: report.checked_unix_ms,
        checks: checks.collect(),
        findings: report.findings.into_iter().map(finding).collect(),
        omitted: report.omitted.iter().map(|it| it.count as u64).sum(),
    };
    while response.encoded_len() > MAX_MESSAGE_BYTES && response.findings.pop().is_some() {
        response.omitted += 1;
    }
    response
}

fn finding(finding: Finding) -> proto::Finding {
    let object = |ObjectRef { resource, kind, namespace, name }| proto::FindingObject {
        resource,
        kind,
        namespace,
        name,
    };
    let severity = match finding.severity {
        Severity::Warning => proto::finding::Severity::Warning,
        Severity::Error => proto::finding::Severity::Error,
    };
    proto::Finding {
        check: finding.check.as_str().to_owned(),
        object: Some(object(finding.object)),
        reason: finding.reason.to_string(),
        severity: severity.into(),
        since_unix_ms: finding.since_unix_ms,
        cause: finding.cause,
        remedy: finding.remedy.text,
        remedy_command: finding.remedy.command,
        caused_by: finding.caused_by.map(object),
        silenced_until_unix_ms: finding.silenced_until_unix_ms,
    }
}
