//! Tests of delivery, retries and the heartbeat, with paused time and a fake transport.

use super::*;
use crate::Heartbeat;
use crate::testing::{report, workload};

/// A fake of both the replica and the network.
struct World {
    start: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    findings: Vec<Finding>,
    are_checks_stuck: bool,
    is_store_full: bool,
    lacks_quorum: bool,
    /// The destinations that do not respond.
    down: Vec<&'static str>,
    /// The name of an object whose messages are refused.
    refused: &'static str,
    stored: Record,
    last_report: Report,
    n_attempts: usize,
    n_heartbeats: usize,
    received: Vec<(String, Message)>,
}

impl Host for World {
    fn now_unix_ms(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }

    async fn save(&self, record: &Record) -> bool {
        let mut state = self.state.lock();
        if !state.is_store_full {
            state.stored = record.clone();
        }
        !state.is_store_full
    }

    async fn has_quorum(&self) -> bool {
        !self.state.lock().lacks_quorum
    }

    async fn log(&self, _: &Finding) -> Option<String> {
        Some("panic".into())
    }
}

impl World {
    async fn reach(&self, name: &str) -> Result<(), DeliveryError> {
        if self.state.lock().down.iter().all(|it| *it != name) {
            return Ok(());
        }
        self.state.lock().n_attempts += 1;
        sleep(Duration::from_secs(20)).await;
        Err(DeliveryError::Timeout)
    }
}

impl Transport for World {
    async fn send(
        &self,
        _: &Config,
        destination: &Destination,
        messages: &[Message],
        _: u64,
    ) -> Result<(), DeliveryError> {
        self.reach(&destination.name).await?;
        let mut state = self.state.lock();
        if messages.iter().any(|it| it.finding.object.name == state.refused) {
            return Err(DeliveryError::Refused("400 Bad Request".into()));
        }
        state.received.extend(messages.iter().map(|it| (destination.name.clone(), it.clone())));
        Ok(())
    }

    async fn ping(&self, _: &Config, _: &Heartbeat) -> Result<(), DeliveryError> {
        self.reach(HEARTBEAT).await?;
        self.state.lock().n_heartbeats += 1;
        Ok(())
    }
}

impl World {
    fn new() -> Self {
        let web = Finding {
            log_source: Some(("web-1".into(), "app".into())),
            ..workload("shop", "web", 0)
        };
        let state = State { findings: vec![web], refused: "none", ..State::default() };
        Self { start: Instant::now(), state: Mutex::new(state) }
    }

    /// Simulates a new leader that starts from the stored record and runs until `steps` completes.
    async fn lead(&self, config: &Config, steps: impl Future<Output = ()>) {
        let stored = self.state.lock().stored.clone();
        let notifier = Notifier::new(stored, "c", self.now_unix_ms());
        let (sender, mut reports) = watch::channel(None);
        let checks = async {
            loop {
                pass(10).await;
                let mut state = self.state.lock();
                state.last_report = report(&state.findings);
                notifier.check(config, &mut state.last_report);
                if !state.are_checks_stuck {
                    sender.send_replace(Some(Arc::new(state.last_report.clone())));
                }
            }
        };
        tokio::select! {
            () = notifier.run(config, self, self, &mut reports) => panic!("the notifier has ended"),
            () = checks => {}
            () = steps => {}
        }
    }

    /// The titles that a destination has received.
    fn titles(&self, name: &str) -> Vec<String> {
        let state = self.state.lock();
        state.received.iter().filter(|it| it.0 == name).map(|it| it.1.title("c")).collect()
    }

    /// How many heartbeats arrive in five minutes, once a change has had time to take effect.
    async fn heartbeats_after(&self, change: impl FnOnce(&mut State)) -> usize {
        change(&mut self.state.lock());
        pass(125).await;
        self.state.lock().n_heartbeats = 0;
        pass(300).await;
        self.state.lock().n_heartbeats
    }
}

async fn pass(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

fn config(urls: &str) -> Config {
    Config { destinations: Destination::parse_list(urls).unwrap(), ..Config::default() }
}

const WEB: &str = "[c] Error: CrashLoop, deployment/shop/web";
const WEB_OVER: &str = "[c] Resolved: CrashLoop, deployment/shop/web";

#[tokio::test(start_paused = true)]
async fn failing_destination_delays_no_other_is_a_finding_and_catches_up() {
    let world = World::new();
    world.state.lock().down = vec!["webhook-1"];
    let failed = "[c] Warning: DeliveryFailed, destination/webhook-1";
    let steps = async {
        pass(61).await;
        assert_eq!(world.titles("webhook-2"), [WEB]);
        pass(3600).await;
        assert_eq!(world.titles("webhook-2"), [WEB, failed]);
        assert!(world.state.lock().n_attempts < 65, "retries back off");
        world.state.lock().findings.clear();
        pass(60).await;
        world.state.lock().down.clear();
        pass(200).await;
    };
    world.lead(&config("http://a.test http://b.test"), steps).await;
    let expected = [WEB, failed, WEB_OVER, &failed.replace("Warning", "Resolved")];
    assert_eq!(world.titles("webhook-1"), expected);
    assert_eq!(world.titles("webhook-2"), expected);
}

#[tokio::test(start_paused = true)]
async fn refused_message_does_not_hold_up_the_others() {
    let world = World::new();
    world.state.lock().refused = "api";
    world.state.lock().findings.insert(0, workload("shop", "api", 0));
    world.lead(&config("http://a.test"), pass(65)).await;
    assert_eq!(world.titles("webhook-1"), [WEB]);
}

#[tokio::test(start_paused = true)]
async fn message_goes_out_once_without_the_store_and_is_recorded_later() {
    let world = World::new();
    let config = config("http://a.test");
    world.state.lock().is_store_full = true;
    let steps = async {
        pass(600).await;
        assert_eq!(world.titles("webhook-1"), [WEB]);
        world.state.lock().is_store_full = false;
        pass(5).await;
    };
    world.lead(&config, steps).await;
    world.lead(&config, pass(600)).await;
    assert_eq!(world.titles("webhook-1"), [WEB]);
}

#[tokio::test(start_paused = true)]
async fn alertmanager_gets_repeats_until_the_end_and_logs_only_on_request() {
    for log_lines in [false, true] {
        let world = World::new();
        let config = Config { log_lines, ..config("alertmanager+http://a.test") };
        let steps = async {
            pass(660).await;
            world.state.lock().findings.clear();
            pass(600).await;
        };
        world.lead(&config, steps).await;
        let mut received = std::mem::take(&mut world.state.lock().received);
        assert_eq!(received.pop().unwrap().1.status, Status::Resolved);
        assert!((10..=13).contains(&received.len()), "{}", received.len());
        assert!(received.iter().all(|(_, it)| it.text().contains("| panic") == log_lines));
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeat_stops_while_a_finding_could_reach_nobody() {
    let world = World::new();
    let heartbeat = Heartbeat::parse("http://h.test").ok();
    let config = Config { heartbeat, ..config("http://a.test http://b.test") };
    let steps = async {
        let all_down = |it: &mut State| it.down = vec!["webhook-1", "webhook-2"];
        assert_eq!(world.heartbeats_after(all_down).await, 0);
        assert!((4..=6).contains(&world.heartbeats_after(|it| it.down.truncate(1)).await));
        assert_eq!(world.heartbeats_after(|it| it.lacks_quorum = true).await, 0);
        assert!((4..=6).contains(&world.heartbeats_after(|it| it.lacks_quorum = false).await));
        assert_eq!(world.heartbeats_after(|it| it.are_checks_stuck = true).await, 0);
        assert!((4..=6).contains(&world.heartbeats_after(|it| it.are_checks_stuck = false).await));
        assert_eq!(world.heartbeats_after(|it| it.down.push(HEARTBEAT)).await, 0);
    };
    world.lead(&config, steps).await;
    let last = world.titles("webhook-2").pop().unwrap();
    assert_eq!(last, "[c] Warning: HeartbeatFailed, destination/heartbeat");
}

#[tokio::test(start_paused = true)]
async fn without_a_destination_the_check_says_so_and_finds_nothing() {
    let world = World::new();
    world.state.lock().findings.clear();
    world.lead(&Config::default(), pass(100)).await;
    let state = world.state.lock();
    assert!(state.last_report.checks.last().unwrap().summary.starts_with("nobody is told"));
    assert!(state.last_report.findings.is_empty());
    assert_eq!(state.stored, Record::default());
}
