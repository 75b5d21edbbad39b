//! Runs the procedures of `docs/operate/` with the documented commands, while a client writes.

mod certificates;
mod debug_bundle;
pub mod load;
mod recovery;
mod restore;
mod upgrade;

use kontiki_client::https::Client;
use kontiki_tests::CONFIG_MAPS;

/// The revision of the whole store.
async fn revision(client: &Client) -> u64 {
    let list = client.get(CONFIG_MAPS).await.unwrap().json().unwrap();
    let revision = list["metadata"]["resourceVersion"].as_str().unwrap();
    revision.parse().unwrap()
}
