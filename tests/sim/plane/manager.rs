//! What the product runs on a replica above consensus: the dispatcher, and its controllers and scheduler while it leads.

use std::sync::Arc;

use futures::FutureExt as _;
use kontiki_apiserver::NodeLiveness as _;
use kontiki_base::random::SeededRandom;
use kontiki_controller_manager::Options;
use kontiki_controllers::Settings;
use kontiki_dispatcher::Dispatcher;

use super::WallClock;
use super::local::{LOOK, Local};
use crate::world::{Id, World};

/// The controllers that this plane has work for.
const RUNNING: &[&str] = &[
    "node-controller",
    "taint-eviction-controller",
    "statefulset-controller",
    "replicaset-controller",
    "garbage-collector-controller",
];

/// Runs over all lives of a replica, to the end of the simulation.
pub async fn run(world: Arc<World>, id: Id) {
    while !world.is_over() {
        tokio::time::sleep(LOOK).await;
        let Some(local) = Local::of(&world, id) else {
            continue;
        };
        let clock = Arc::new(WallClock::of_replica(&world, id));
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
            heartbeats: Arc::new(move |node: &str| dispatcher.last_heartbeat_unix_ms(node)),
            admission: Arc::new(kontiki_registry::AdmitAll),
            service_ranges: Default::default(),
            profiles: Vec::new(),
            ask: Arc::new(|_| std::future::ready(Err("nobody answers".to_owned())).boxed()),
            only: Some(RUNNING),
        };
        let leadership = local.consensus().leadership();
        let running = kontiki_controller_manager::run(local.clone(), leadership, options);
        tokio::select! {
            biased;
            () = local.until_over() => {}
            () = running => {}
        }
    }
    world.fronts.lock().remove(&id);
}
