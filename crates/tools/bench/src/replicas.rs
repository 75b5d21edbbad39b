//! The replicas of a Kontiki cluster, each reached at its own address.

use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_client::grpc;
use kontiki_client::https::Client;
use kontiki_local::settings::Settings;
use kontiki_proto::cluster::{GetStatusRequest, GetStatusResponse};
use tokio::time::timeout;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Replica {
    pub id: u64,
    pub client: Client,
}

/// All members of a cluster. The list is never empty.
pub struct Replicas(Vec<Replica>);

/// The cluster's status according to one replica, which has to scan all pods for it.
pub async fn status(client: &Client) -> Result<GetStatusResponse> {
    let call = async {
        let mut cluster = grpc::cluster(client.config()).await?;
        grpc::call(cluster.get_status(GetStatusRequest {})).await
    };
    let status = timeout(RESPONSE_TIMEOUT, call).await;
    status.context("timed out waiting for the cluster's status")?
}

impl Replica {
    /// The name of the replica's process in a cluster of `kontiki up`.
    pub fn process_name(&self) -> String {
        Settings::server_name(self.id as u32)
    }

    pub fn endpoint(&self) -> &str {
        self.client.config().endpoint()
    }

    /// A metric without labels, by its name without the prefix `kontiki_`.
    pub async fn metric(&self, name: &str) -> Result<u64> {
        self.sample(&format!("kontiki_{name}")).await
    }

    /// Reads the value of a metric without labels. `name` is the metric's full name.
    pub async fn sample<T: FromStr>(&self, name: &str) -> Result<T> {
        let response = timeout(RESPONSE_TIMEOUT, self.client.get("/metrics")).await;
        let response = response.context("timed out waiting for metrics")??;
        response.check()?;
        let prefix = format!("{name} ");
        String::from_utf8_lossy(&response.body)
            .lines()
            .find_map(|line| line.strip_prefix(&prefix)?.trim().parse().ok())
            .with_context(|| format!("replica {} does not export the metric {name}", self.id))
    }
}

impl Replicas {
    pub async fn discover(client: &Client) -> Result<Self> {
        let status = status(client).await.context("this benchmark needs a Kontiki cluster")?;
        let mut all = Vec::new();
        for member in status.members {
            all.push(Replica {
                id: member.id,
                client: Client::new(client.config().at(&member.api_endpoint))?,
            });
        }
        ensure!(!all.is_empty(), "the cluster reports no members");
        Ok(Self(all))
    }

    pub fn all(&self) -> &[Replica] {
        &self.0
    }

    pub fn clients(&self) -> Vec<Client> {
        self.0.iter().map(|it| it.client.clone()).collect()
    }

    pub async fn leader(&self) -> Result<&Replica> {
        for replica in &self.0 {
            if matches!(replica.metric("leader").await, Ok(1)) {
                return Ok(replica);
            }
        }
        bail!("no replica is the leader")
    }

    /// The sum of a metric over all replicas.
    pub async fn sum(&self, name: &str) -> Result<u64> {
        let mut sum = 0;
        for replica in &self.0 {
            sum += replica.metric(name).await?;
        }
        Ok(sum)
    }

    /// The highest Raft term among the replicas that respond. Each election raises it.
    pub async fn term(&self) -> Result<u64> {
        let mut highest = None;
        for replica in &self.0 {
            highest = highest.max(replica.metric("term").await.ok());
        }
        highest.context("no replica reports its term")
    }
}
