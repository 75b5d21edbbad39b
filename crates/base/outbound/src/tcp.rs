//! Connects to a host that has several addresses, some of which may not answer.
//!
//! `TcpStream::connect` waits two minutes for an address that does not answer before it tries the
//! next address. No caller waits that long. Here the attempts overlap, as in RFC 8305.

use std::io;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::net::{TcpStream, ToSocketAddrs, lookup_host};

/// How long an attempt runs alone before the next one starts. RFC 8305 recommends this value.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
const MAX_ATTEMPTS: usize = 32;

/// Connects to the first address that answers. The caller must apply a time-out.
pub async fn connect(host: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let attempts = lookup_host(host).await?.map(TcpStream::connect).collect();
    let no_address = || Err(io::Error::new(io::ErrorKind::NotFound, "the host has no address"));
    first_success(attempts).await.unwrap_or_else(no_address)
}

/// Runs the attempts with staggered starts: the next one starts when an attempt fails, or after
/// `ATTEMPT_DELAY`. Returns the first success, or the first error if all attempts fail. Returns
/// `None` if `attempts` is empty.
pub async fn first_success<T, E>(
    attempts: Vec<impl Future<Output = Result<T, E>>>,
) -> Option<Result<T, E>> {
    let mut waiting = attempts.into_iter().take(MAX_ATTEMPTS);
    let mut running = FuturesUnordered::new();
    let mut failure = None;
    loop {
        running.extend(waiting.next());
        tokio::select! {
            biased;
            ended = running.next() => match ended {
                Some(Err(error)) => failure = failure.or(Some(error)),
                Some(success) => return Some(success),
                None => return failure.map(Err),
            },
            () = tokio::time::sleep(ATTEMPT_DELAY), if waiting.len() > 0 => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silent_or_refusing_address_does_not_hide_the_next() {
        let attempt = |(seconds, result): (u64, Result<u8, u8>)| async move {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            result
        };
        for (addresses, expected) in [
            (vec![(120, Ok(1)), (0, Err(2)), (1, Ok(3))], Some(Ok(3))),
            (vec![(5, Ok(1)), (0, Err(2))], Some(Ok(1))),
            (vec![(0, Err(1)), (0, Err(2))], Some(Err(1))),
            (vec![], None),
        ] {
            assert_eq!(first_success(addresses.into_iter().map(attempt).collect()).await, expected);
        }
    }
}
