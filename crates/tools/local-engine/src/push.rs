//! Pushes an image to a cluster. The client first sends an offer that describes the image. The
//! cluster responds with the node that should receive the image and the layers that this node
//! lacks, and the client uploads those layers.
//!
//! The control-plane replica or the receiving node may fail during a push. Each attempt therefore
//! starts with a new offer, so that the cluster can choose another node.

mod outgoing;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow};
use futures::{StreamExt as _, TryStreamExt as _};
use kontiki_base::backoff::Backoff;
use kontiki_base::json::from_slice;
use kontiki_base::retry::Policy;
use kontiki_base::status::Reason;
use kontiki_client::api::ApiClient;
use kontiki_client::error::reason_of;
use kontiki_client::https::Response;
use kontiki_cluster_images::api::{Need, OFFER, PATH, StoredImage};
use kontiki_cluster_images::{ClusterImage, Offer};
use kontiki_io::eprintln;
use kontiki_runtime::Archive;

pub use self::outgoing::Outgoing;

/// With [`BACKOFF`], the attempts span 45 s. That is enough for the control plane to elect a new
/// leader, and for the nodes to reconnect.
const MAX_ATTEMPTS: u32 = 7;
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));
/// How long a request may last without sending a byte. This is long, because the response only
/// comes after nodes have unpacked and copied the image.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The result of a push, which is displayed as a summary for the user.
pub struct Pushed {
    pub stored: StoredImage,
    /// `None` if no transfer was needed.
    upload: Option<Upload>,
}

struct Upload {
    /// The number of bytes that were sent, after compression.
    n_bytes: u64,
    n_layers: usize,
    n_all_layers: usize,
}

impl fmt::Display for Pushed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.upload {
            None => f.write_str("the cluster has this image"),
            Some(Upload { n_bytes, n_layers, n_all_layers }) => {
                let size = decimal_size(n_bytes);
                write!(f, "uploaded {size} ({n_layers} of {n_all_layers} layers)")
            }
        }
    }
}

/// Formats bytes in the units that Docker uses for transfers, such as `12.3 kB`.
fn decimal_size(n_bytes: u64) -> String {
    let mut value = n_bytes as f64 / 1000.0;
    let mut unit = "kB";
    for larger in ["MB", "GB"] {
        if value >= 999.95 {
            value /= 1000.0;
            unit = larger;
        }
    }
    format!("{value:.1} {unit}")
}

/// The two requests of a push. Tests implement them without a cluster.
trait Requests {
    async fn offer(&self, image: &ClusterImage, offer: &Offer) -> Result<Response>;
    async fn send(&self, image: &ClusterImage, node: &str, transfer: Archive) -> Result<Response>;
}

impl Requests for ApiClient {
    async fn offer(&self, image: &ClusterImage, offer: &Offer) -> Result<Response> {
        let path = format!("{}/{OFFER}", image.path(PATH));
        self.send_with("POST", &path, &[], serde_json::to_vec(offer)?.into()).await
    }

    async fn send(&self, image: &ClusterImage, node: &str, transfer: Archive) -> Result<Response> {
        self.upload("PUT", &format!("{}?node={node}", image.path(PATH)), transfer).await
    }
}

enum Failure {
    Transient(anyhow::Error),
    Permanent(anyhow::Error),
}

/// Pushes an image, and retries after transient failures. `image` comes from
/// [`Outgoing::reference`]. `shown_as` is the name of the image in the progress lines on standard
/// error.
pub async fn push(
    client: &ApiClient,
    image: &ClusterImage,
    shown_as: &str,
    outgoing: Outgoing<'_>,
) -> Result<Pushed> {
    push_with(client, image, shown_as, outgoing).await
}

async fn push_with(
    requests: &impl Requests,
    image: &ClusterImage,
    shown_as: &str,
    mut outgoing: Outgoing<'_>,
) -> Result<Pushed> {
    let mut attempts = Policy::attempts(MAX_ATTEMPTS).with_backoff(BACKOFF).start();
    loop {
        attempts.next().await;
        match attempt(requests, image, shown_as, &mut outgoing).await {
            Ok(pushed) => return Ok(pushed),
            Err(Failure::Permanent(error)) => return Err(error),
            Err(Failure::Transient(error)) if attempts.is_last() => {
                return Err(error.context(format!("gave up after {MAX_ATTEMPTS} attempts")));
            }
            Err(Failure::Transient(error)) => eprintln!("{shown_as}: trying again: {error:#}"),
        }
    }
}

async fn attempt(
    requests: &impl Requests,
    image: &ClusterImage,
    shown_as: &str,
    outgoing: &mut Outgoing<'_>,
) -> Result<Pushed, Failure> {
    let sent = Arc::new(AtomicU64::new(0));
    let response = follow(requests.offer(image, &outgoing.offer), &sent, shown_as).await?;
    let need: Need = from_slice(&response.body).map_err(invalid_response)?;
    if let Some(stored) = need.stored {
        return Ok(Pushed { stored, upload: None });
    }
    let transfer = outgoing.transfer(&need.layers).await.map_err(Failure::Permanent)?;
    let counter = sent.clone();
    let transfer = transfer.inspect_ok(move |chunk| {
        counter.fetch_add(chunk.len() as u64, Ordering::Relaxed);
    });
    let sending = requests.send(image, &need.node, transfer.boxed());
    let response = follow(sending, &sent, shown_as).await.map_err(|failure| match failure {
        // Retry with a new offer. Since the previous offer, the node may have left the cluster,
        // removed a layer or run out of space.
        Failure::Permanent(error) if reason_of(&error) == Reason::BadRequest => {
            Failure::Transient(error)
        }
        other => other,
    })?;
    let upload = Upload {
        n_bytes: sent.load(Ordering::Relaxed),
        n_layers: BTreeSet::from_iter(&need.layers).len(),
        n_all_layers: BTreeSet::from_iter(&outgoing.description().layers).len(),
    };
    let stored = from_slice(&response.body).map_err(invalid_response)?;
    Ok(Pushed { stored, upload: Some(upload) })
}

fn invalid_response(error: serde_json::Error) -> Failure {
    Failure::Permanent(anyhow::Error::new(error).context("the server's response is invalid"))
}

/// Waits for a successful response, and meanwhile prints how many bytes have been sent.
async fn follow(
    request: impl Future<Output = Result<Response>>,
    sent: &AtomicU64,
    shown_as: &str,
) -> Result<Response, Failure> {
    let mut request = std::pin::pin!(request);
    let mut n_shown = 0;
    let mut stalled = Duration::ZERO;
    let response = loop {
        if let Ok(response) = tokio::time::timeout(PROGRESS_INTERVAL, &mut request).await {
            break response.map_err(Failure::Transient)?;
        }
        let n_bytes = sent.load(Ordering::Relaxed);
        stalled = if n_bytes == n_shown { stalled + PROGRESS_INTERVAL } else { Duration::ZERO };
        n_shown = n_bytes;
        if stalled.is_zero() {
            eprintln!("{shown_as}: {} sent", decimal_size(n_bytes));
        } else if stalled == PROGRESS_INTERVAL {
            eprintln!("{shown_as}: waiting for the cluster");
        } else if stalled >= STALL_TIMEOUT {
            return Err(Failure::Transient(anyhow!("no progress for {} s", stalled.as_secs())));
        }
    };
    match (response.check(), response.code) {
        (Ok(()), _) => Ok(response),
        (Err(error), 408 | 409 | 429 | 500 | 502..=504) => Err(Failure::Transient(error)),
        (Err(error), _) => Err(Failure::Permanent(error)),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::VecDeque;

    use serde_json::{Value, json};

    use super::*;

    /// A fake cluster that returns the given responses in order, and then refuses connections.
    #[derive(Default)]
    struct Script {
        responses: RefCell<VecDeque<(u16, Value)>>,
        /// The node and the size of each transfer.
        transfers: RefCell<Vec<(String, u64)>>,
    }

    impl Script {
        async fn respond(&self) -> Result<Response> {
            let Some((code, body)) = self.responses.borrow_mut().pop_front() else {
                return Err(anyhow!("connection refused"));
            };
            if code == HANGS {
                std::future::pending::<()>().await;
            }
            Ok(Response { code, body: body.to_string().into(), warnings: Vec::new() })
        }
    }

    const HANGS: u16 = 0;

    impl Requests for Script {
        async fn offer(&self, _: &ClusterImage, _: &Offer) -> Result<Response> {
            self.respond().await
        }

        async fn send(&self, _: &ClusterImage, node: &str, transfer: Archive) -> Result<Response> {
            let chunks: Vec<_> = transfer.try_collect().await?;
            self.transfers.borrow_mut().push((node.to_owned(), chunks.concat().len() as u64));
            self.respond().await
        }
    }

    /// Pushes an image with one layer. `responses` builds the responses of the fake cluster from
    /// that layer and from the stored image.
    async fn run(
        responses: impl FnOnce(&str, Value) -> Vec<(u16, Value)>,
    ) -> (Result<String>, Vec<(String, u64)>) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, kontiki_runtime::images::build("a:1", "a", b"a", &[])).unwrap();
        let outgoing = Outgoing::from_file(file.path(), &[]).await.unwrap();
        let image = outgoing.reference("default", "shop").unwrap();
        let stored = json!({"image": image, "description": outgoing.description()});
        let responses = RefCell::new(responses(&outgoing.description().layers[0], stored).into());
        let script = Script { responses, ..Script::default() };
        let pushed = push_with(&script, &image, "web", outgoing).await;
        (pushed.map(|it| it.to_string()), script.transfers.into_inner())
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_upload_is_offered_again_and_only_sends_what_is_needed() {
        let (summary, transfers) = run(|layer, stored| {
            vec![
                (HANGS, json!({})),
                (200, json!({"node": "a", "layers": [layer]})),
                (400, json!({"message": "the node has gone"})),
                (503, json!({"message": "no leader"})),
                (200, json!({"node": "b"})),
                (200, stored),
            ]
        })
        .await;
        let [(first, with_layer), (second, without)] = &transfers[..] else {
            panic!("{transfers:?}")
        };
        assert!(first == "a" && second == "b" && without < with_layer, "{transfers:?}");
        assert_eq!(
            summary.unwrap(),
            format!("uploaded {} (0 of 1 layers)", decimal_size(*without))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_stored_image_is_not_sent() {
        let (summary, transfers) = run(|_, stored| vec![(200, json!({"stored": stored}))]).await;
        assert_eq!(summary.unwrap(), "the cluster has this image");
        assert_eq!(transfers, []);
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_are_final_and_attempts_are_limited() {
        let (refused, _) = run(|_, _| vec![(403, json!({"message": "not yours"}))]).await;
        assert_eq!(format!("{:#}", refused.unwrap_err()), "not yours (403)");
        let error = run(|_, _| Vec::new()).await.0.unwrap_err();
        assert_eq!(format!("{error:#}"), "gave up after 7 attempts: connection refused");
    }

    #[test]
    fn sizes_have_decimal_units() {
        let sizes = [400, 12_345, 999_949, 999_950, 2_500_000_000].map(decimal_size);
        assert_eq!(sizes, ["0.4 kB", "12.3 kB", "999.9 kB", "1.0 MB", "2.5 GB"]);
    }
}
