//! The Lease that lets only one upgrade of a cluster run at a time.
//!
//! It expires when it has not changed for a while, so the clocks of different machines do not
//! matter.

use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::time::rfc3339_micro;
use kontiki_base::clock::SystemClock;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_base::retry::Policy;
use serde_json::json;
use tokio::time::sleep;

use super::cluster::{Cluster, Error, RETRY_TIMEOUT, retry};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
const NAME: &str = "kontiki-upgrade";
const DURATION: Duration = Duration::from_secs(15);
const RENEW_PERIOD: Duration = Duration::from_secs(2);
/// How often the Lease of another holder is read.
const WATCH_PERIOD: Duration = Duration::from_millis(500);

pub struct Lock<'a> {
    cluster: &'a Cluster,
    /// `HOST/PID/RANDOM`.
    holder: String,
}

impl<'a> Lock<'a> {
    pub async fn acquire(cluster: &'a Cluster) -> Result<Self, Error> {
        let holder = format!(
            "{}/{}/{:08x}",
            kontiki_config::host_name(),
            std::process::id(),
            SystemRandom.bits() >> 32
        );
        let lock = Self { cluster, holder };
        retry(RETRY_TIMEOUT, async || lock.take().await).await?;
        Ok(lock)
    }

    async fn take(&self) -> Result<(), Error> {
        let first = self.read().await?;
        if let Some(first) =
            first.as_ref().filter(|it| holder(it) != self.holder && !has_exited(holder(it)))
        {
            println!("Waiting to see whether the upgrade by {} still runs", name(holder(first)));
            let mut attempts = Policy::within(DURATION, WATCH_PERIOD).start();
            while attempts.next().await {
                match self.read().await? {
                    None => return self.write(None).await,
                    Some(now) if now != *first => return Err(held_by(holder(&now))),
                    Some(_) => {}
                }
            }
        }
        self.write(first.as_ref()).await
    }

    async fn read(&self) -> Result<Option<Lease>, Error> {
        self.cluster.get(&format!("{LEASES}/{NAME}")).await
    }

    /// Writes the Lease. Fails if it has changed since it was `read`.
    async fn write(&self, read: Option<&Lease>) -> Result<(), Error> {
        let mut lease = json!({
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {"name": NAME},
            "spec": {
                "holderIdentity": self.holder,
                "leaseDurationSeconds": DURATION.as_secs(),
                "renewTime": rfc3339_micro(SystemClock::shared().unix_ms()),
            },
        });
        let (method, path) = match read {
            None => ("POST", LEASES.to_owned()),
            Some(read) => {
                lease["metadata"]["resourceVersion"] = json!(read.metadata.resource_version);
                ("PUT", format!("{LEASES}/{NAME}"))
            }
        };
        self.cluster.rest(method, &path, Some(&lease)).await.map(drop)
    }

    /// Renews the Lease, which proves that no other upgrade has taken it over.
    pub async fn renew(&self) -> Result<(), Error> {
        match self.read().await? {
            Some(lease) if holder(&lease) == self.holder => self.write(Some(&lease)).await,
            Some(lease) => Err(held_by(holder(&lease))),
            None => Err(Error::Refused(format!(
                "the Lease kube-system/{NAME} of this upgrade has been removed"
            ))),
        }
    }

    /// Renews the Lease until it is lost.
    pub async fn keep(&self) -> Error {
        loop {
            sleep(RENEW_PERIOD).await;
            if let Err(lost @ Error::Refused(_)) = self.renew().await {
                return lost;
            }
        }
    }

    /// Deletes the Lease. If that fails, the Lease expires.
    pub async fn release(&self) {
        if let Ok(Some(lease)) = self.read().await
            && holder(&lease) == self.holder
        {
            let options =
                json!({"preconditions": {"resourceVersion": lease.metadata.resource_version}});
            let _ = self.cluster.rest("DELETE", &format!("{LEASES}/{NAME}"), Some(&options)).await;
        }
    }
}

fn holder(lease: &Lease) -> &str {
    lease.spec.as_ref().map_or("", |it| it.holder_identity.or_empty())
}

fn held_by(holder: &str) -> Error {
    Error::Refused(format!("another upgrade is running, started by {}", name(holder)))
}

fn host_and_pid(holder: &str) -> Option<(&str, u32)> {
    let mut parts = holder.split('/');
    Some((parts.next()?, parts.next()?.parse().ok()?))
}

fn name(holder: &str) -> String {
    let name = host_and_pid(holder)
        .map_or_else(|| holder.to_owned(), |(host, pid)| format!("process {pid} on {host}"));
    kontiki_io::output::single_line(&name)
}

/// Whether the holder was a process of this machine that is gone. If this guess is wrong, the
/// holder's upgrade merely stops at its next step.
fn has_exited(holder: &str) -> bool {
    host_and_pid(holder).is_some_and(|(host, pid)| {
        host == kontiki_config::host_name() && !Path::new(&format!("/proc/{pid}")).exists()
    })
}
