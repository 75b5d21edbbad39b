//! TCP proxies between the machines, which can block one direction, add latency or drop
//! connections.
//!
//! TCP delivers in order and once, so applications see loss, reordering and duplicates only when a
//! connection breaks: its last bytes arrive after those of its replacement, or are sent again
//! there.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_base::task::{TaskKind, spawn};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

/// Delay of the last chunk of a dropped connection: long enough for a new connection to overtake
/// it.
const LATE_DELIVERY: Duration = Duration::from_millis(500);
/// How often a blocked chunk checks whether its link is still cut.
const HOLD_POLL: Duration = Duration::from_millis(20);
const CHUNK_BYTES: usize = 64 << 10;

/// The faults that the proxies currently inject, and counts of their effects.
#[derive(Debug, Default)]
pub struct NetworkFaults {
    /// Blocked links, as (from, to).
    pub cut: BTreeSet<(IpAddr, IpAddr)>,
    /// Longest random delay of a chunk.
    pub delay_ms: u64,
    /// One chunk in this many drops its connection; 0 disables this.
    pub drop_one_in: u64,
    /// Chunks that were held back because their link was cut.
    pub held: u64,
    pub delayed: u64,
    pub dropped: u64,
}

pub type SharedFaults = Arc<Mutex<NetworkFaults>>;

/// What the proxy does with a chunk.
enum Verdict {
    Forward,
    Delay(Duration),
    Disconnect,
}

impl NetworkFaults {
    /// Stops delaying chunks and dropping connections.
    pub fn heal(&mut self) {
        (self.delay_ms, self.drop_one_in) = (0, 0);
    }

    fn verdict(&mut self) -> Verdict {
        if self.drop_one_in > 0 && SystemRandom.below(self.drop_one_in) == 0 {
            self.dropped += 1;
            return Verdict::Disconnect;
        }
        if self.delay_ms > 0 {
            self.delayed += 1;
            return Verdict::Delay(Duration::from_millis(SystemRandom.below(self.delay_ms + 1)));
        }
        Verdict::Forward
    }
}

/// Forwards accepted connections to `to` until the test ends.
pub async fn serve(listener: TcpListener, to: SocketAddr, faults: SharedFaults) {
    while let Ok((inbound, from)) = listener.accept().await {
        let faults = faults.clone();
        spawn(TaskKind::Connection, async move {
            let Ok(outbound) = TcpStream::connect(to).await else {
                return;
            };
            let from = from.ip();
            let to = to.ip();
            let _ = (inbound.set_nodelay(true), outbound.set_nodelay(true));
            let (inbound_read, inbound_write) = inbound.into_split();
            let (outbound_read, outbound_write) = outbound.into_split();
            // Both ends close when either direction ends.
            tokio::select! {
                () = forward(inbound_read, outbound_write, (from, to), &faults) => {}
                () = forward(outbound_read, inbound_write, (to, from), &faults) => {}
            }
        });
    }
}

async fn forward(
    mut read: OwnedReadHalf,
    mut write: OwnedWriteHalf,
    link: (IpAddr, IpAddr),
    faults: &SharedFaults,
) {
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let Ok(len @ 1..) = read.read(&mut chunk).await else {
            return;
        };
        let verdict = faults.lock().unwrap().verdict();
        match verdict {
            Verdict::Forward => {}
            Verdict::Delay(delay) => sleep(delay).await,
            Verdict::Disconnect => {
                spawn(TaskKind::Connection, async move {
                    sleep(LATE_DELIVERY).await;
                    // The receiver may have closed the connection.
                    let _ = write.write_all(&chunk[..len]).await;
                });
                return;
            }
        }
        hold(link, faults).await;
        if write.write_all(&chunk[..len]).await.is_err() {
            return;
        }
    }
}

/// Waits while `link` is cut.
async fn hold(link: (IpAddr, IpAddr), faults: &SharedFaults) {
    let is_cut = || faults.lock().unwrap().cut.contains(&link);
    if is_cut() {
        faults.lock().unwrap().held += 1;
    }
    while is_cut() {
        sleep(HOLD_POLL).await;
    }
}
