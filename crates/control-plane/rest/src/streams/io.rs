//! The connection of a request that has switched protocols.

use bytes::Bytes;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use kontiki_apiserver::authn::revocation::TrackedIo;
use kontiki_base::guarded_io::GuardedIo;
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use crate::server::coalescing_writer::CoalescingWriter;

type ClientStream = TlsStream<TrackedIo<TcpStream>>;

/// A client's TLS stream, or any other connection in tests.
pub type UpgradedIo = Either<Box<ClientStream>, TokioIo<Upgraded>>;

/// Returns the connection, and the bytes that hyper has already read from it. The timeout for
/// stalled writes is removed, because a user may pause the output of a terminal for an hour.
pub fn unwrap_upgraded(upgraded: Upgraded) -> (UpgradedIo, Bytes) {
    type Served = TokioIo<GuardedIo<CoalescingWriter<ClientStream>>>;
    match hyper_util::server::conn::auto::upgrade::downcast::<Served>(upgraded) {
        Ok(parts) => {
            let io = parts.io.into_inner().into_inner().into_inner();
            (Either::Left(Box::new(io)), parts.read_buf)
        }
        Err(upgraded) => (Either::Right(TokioIo::new(upgraded)), Bytes::new()),
    }
}
