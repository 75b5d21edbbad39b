//! `kontiki.cluster.v1.BackupService`: the state of scheduled backups, only for `system:masters`.

use kontiki_apiserver::ApiServer;
use kontiki_proto::cluster::backup_service_server::{BackupService, BackupServiceServer};
use kontiki_proto::cluster::{GetBackupStatusRequest, GetBackupStatusResponse};
use tonic::Request;

use super::Answer;
use crate::face::{Asked, Face};

/// The service. The binary takes the backups, and provides their status.
pub fn service(
    api: ApiServer,
    status: impl Fn() -> GetBackupStatusResponse + Send + Sync + 'static,
) -> BackupServiceServer<impl BackupService> {
    let face = Face::new(api);
    BackupServiceServer::new(Service { face, status })
}

struct Service<F> {
    face: Face,
    status: F,
}

#[tonic::async_trait]
impl<F: Fn() -> GetBackupStatusResponse + Send + Sync + 'static> BackupService for Service<F> {
    async fn get_backup_status(
        &self,
        request: Request<GetBackupStatusRequest>,
    ) -> Answer<GetBackupStatusResponse> {
        let method = "/kontiki.cluster.v1.BackupService/GetBackupStatus";
        let context = self.face.operator(method, &request).await?;
        let status = async { Ok((self.status)()) };
        self.face
            .unary(&context, &Asked::call(method), status)
            .await
    }
}
