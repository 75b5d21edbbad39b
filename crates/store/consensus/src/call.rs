//! Remote calls between replicas, whose contents are opaque to this crate. The dispatchers use them for heartbeat reports and
//! tunnels.

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

use crate::ReplicaId;
use crate::error::CallError;

/// Answers of one call, in order.
pub type CallStream = BoxStream<'static, Result<Bytes, CallError>>;

/// Serves one method that other replicas call.
pub trait CallHandler: Send + Sync + 'static {
    /// Serves one call. `from` is the certified id of the caller.
    fn call(
        &self,
        from: ReplicaId,
        payload: Bytes,
    ) -> BoxFuture<'static, Result<CallStream, CallError>>;
}
