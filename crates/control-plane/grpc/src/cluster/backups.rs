//! `kontiki.cluster.v1.BackupService`: the state of scheduled backups, only for `system:masters`.

use kontiki_apiserver::ApiServer;
use kontiki_proto::cluster::backup_service_server::{BackupService, BackupServiceServer};
use kontiki_proto::cluster::{GetBackupStatusRequest, GetBackupStatusResponse};
use tonic::Request;

use super::RpcResult;
use crate::interceptor::CallInterceptor;

/// Creates the service. The caller takes the backups and provides their status.
pub fn service(
    api: ApiServer,
    status: impl Fn() -> GetBackupStatusResponse + Send + Sync + 'static,
) -> BackupServiceServer<impl BackupService> {
    let interceptor = CallInterceptor::new(api);
    BackupServiceServer::new(Service { interceptor, status })
}

struct Service<F> {
    interceptor: CallInterceptor,
    status: F,
}

#[tonic::async_trait]
impl<F: Fn() -> GetBackupStatusResponse + Send + Sync + 'static> BackupService for Service<F> {
    async fn get_backup_status(
        &self,
        request: Request<GetBackupStatusRequest>,
    ) -> RpcResult<GetBackupStatusResponse> {
        let method = "/kontiki.cluster.v1.BackupService/GetBackupStatus";
        let status = async { Ok((self.status)()) };
        self.interceptor.as_admin(method, &request, status).await
    }
}
