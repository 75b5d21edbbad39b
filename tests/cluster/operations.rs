//! The tasks of `docs/operations.md`, each drilled with the commands that are written there, while somebody writes.

mod bundle;
mod certificates;
mod load;
mod loss;
mod restore;
mod upgrade;

use kontiki::https::Client;
use load::MAPS;

/// The revision of the whole store.
async fn revision(client: &Client) -> u64 {
    let list = client.get(MAPS).await.unwrap().json().unwrap();
    let revision = list["metadata"]["resourceVersion"].as_str().unwrap();
    revision.parse().unwrap()
}
