//! Runs the product's dispatcher on a replica, and its controllers and scheduler while the replica
//! leads.

use std::sync::Arc;

use futures::FutureExt as _;
use kontiki_apiserver::NodeLiveness as _;
use kontiki_base::random::SeededRandom;
use kontiki_controller_manager::Options;
use kontiki_controllers::Settings;
use kontiki_dispatcher::Dispatcher;

use super::WallClock;
use super::local::{LocalReplica, POLL_INTERVAL};
use crate::world::{Id, World};

/// The controllers that this scenario needs.
const CONTROLLERS: &[&str] = &[
    "node-controller",
    "taint-eviction-controller",
    "statefulset-controller",
    "replicaset-controller",
    "garbage-collector-controller",
];

/// Runs until the end of the simulation, across restarts of the replica.
pub async fn run(world: Arc<World>, id: Id) {
    while !world.is_finished() {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(local) = LocalReplica::current(&world, id) else {
            continue;
        };
        let clock = Arc::new(WallClock::for_replica(&world, id));
        let random = Arc::new(SeededRandom::new(world.below(u64::MAX)));
        let options = kontiki_dispatcher::Options {
            clock: clock.clone(),
            random: random.clone(),
            ..kontiki_dispatcher::Options::default()
        };
        let dispatcher = Dispatcher::new(local.clone(), options);
        local.open(dispatcher.clone());
        let options = Options {
            clock: clock.clone(),
            random,
            settings: Arc::new(Settings::default),
            verdicts: dispatcher.neighbour_verdicts(),
            event_throttle: dispatcher.event_throttle(),
            heartbeats: Arc::new(move |node: &str| dispatcher.last_heartbeat_unix_ms(node)),
            admission: Arc::new(kontiki_registry::AdmitAll),
            service_ranges: Default::default(),
            profiles: tokio::sync::watch::channel(Vec::new()).1,
            last_outage: Arc::new(|| 0),
            api_client: Arc::new(|_| std::future::ready(Err("no API server".to_owned())).boxed()),
            local_certificates: false,
            routing_runtime: None,
            only: Some(CONTROLLERS),
        };
        let running = kontiki_controller_manager::run(local.clone(), options);
        tokio::select! {
            biased;
            () = local.until_ended() => {}
            () = running => {}
        }
    }
    world.endpoints.lock().remove(&id);
}
