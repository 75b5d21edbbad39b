//! Set-up that the tests of both loops share.

use std::sync::Arc;
use std::time::Duration;

use kontiki_base::clock::SystemClock;
use kontiki_base::random::SeededRandom;
use kontiki_controllers::Settings;

use crate::{LeaderTerm, Options};

pub const TERM: u64 = 3;
pub const LEADER_TERM: LeaderTerm = LeaderTerm { term: TERM, since: Duration::ZERO };

pub fn options() -> Options {
    Options {
        clock: SystemClock::shared(),
        random: Arc::new(SeededRandom::new(5)),
        settings: Arc::new(Settings::default),
        heartbeats: Arc::new(|_| None),
        admission: Arc::new(kontiki_registry::AdmitAll),
        service_ranges: Default::default(),
        profiles: Vec::new(),
        api_client: Arc::new(|_| {
            Box::pin(std::future::ready(Err("no API in this test".to_owned())))
        }),
        only: None,
    }
}
