//! Tests the floating-IP hook. Tests of when the hook runs use a paused clock. Tests of a single
//! run start real programs.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};

use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::TcpListener;

use super::*;
use crate::testing::TempDir;

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 7));

#[derive(Default)]
struct World {
    is_chosen: AtomicBool,
    is_broken: AtomicBool,
    /// Whether the provider routes the address to the node.
    is_routed: AtomicBool,
    n_runs: AtomicU32,
}

fn chosen_node(is_broken: bool) -> (Arc<World>, watch::Receiver<Option<HookState>>) {
    let world = World { is_chosen: true.into(), is_broken: is_broken.into(), ..World::default() };
    let world = Arc::new(world);
    let of_hook = Arc::clone(&world);
    let of_control_plane = Arc::clone(&world);
    let run: RunHook = Arc::new(move |_| {
        of_hook.n_runs.fetch_add(1, SeqCst);
        let works = !of_hook.is_broken.load(SeqCst);
        of_hook.is_routed.fetch_or(works, SeqCst);
        let outcome = works.then_some(()).ok_or(hook::Error::TimedOut { program: "hook".into() });
        Box::pin(std::future::ready(outcome))
    });
    let given =
        move || BTreeSet::from_iter(of_control_plane.is_chosen.load(SeqCst).then_some(ADDRESS));
    let (sender, state) = watch::channel(None);
    spawn(TaskKind::Network, follow(given, run, sender));
    (world, state)
}

async fn status_after(seconds: u64, state: &watch::Receiver<Option<HookState>>) -> &'static str {
    sleep(Duration::from_secs(seconds)).await;
    state.borrow().as_ref().unwrap().condition().0
}

#[tokio::test(start_paused = true)]
async fn holder_undoes_late_hooks_of_others_and_stops_when_it_is_no_longer_chosen() {
    let (world, state) = chosen_node(false);
    for seconds in [1, 5, 30, 60, 60] {
        assert_eq!(status_after(seconds, &state).await, "True");
        assert!(world.is_routed.swap(false, SeqCst), "{seconds}");
    }
    world.is_chosen.store(false, SeqCst);
    assert_eq!(status_after(1000, &state).await, "True");
    assert_eq!(world.n_runs.load(SeqCst), 5);
}

#[tokio::test(start_paused = true)]
async fn failing_hook_is_reported_until_a_run_succeeds() {
    let (world, state) = chosen_node(true);
    assert_eq!(status_after(2, &state).await, "True");
    assert_eq!(status_after(3, &state).await, "False");
    assert_eq!(status_after(600, &state).await, "False");
    assert!(world.n_runs.load(SeqCst) < 35, "retries back off");
    world.is_chosen.store(false, SeqCst);
    assert_eq!(status_after(COOLDOWN.as_secs() - 1, &state).await, "False");
    assert_eq!(status_after(2, &state).await, "Unknown");
    world.is_broken.store(false, SeqCst);
    world.is_chosen.store(true, SeqCst);
    assert_eq!(status_after(1, &state).await, "True");
}

#[tokio::test(start_paused = true)]
async fn holder_tolerates_a_short_outage_of_the_provider() {
    let (world, state) = chosen_node(false);
    assert_eq!(status_after(1, &state).await, "True");
    world.is_broken.store(true, SeqCst);
    assert_eq!(status_after(60, &state).await, "True");
    assert_eq!(status_after(60, &state).await, "False");
}

#[test]
fn node_is_only_given_addresses_of_the_setting() {
    let settings = json!({
        "data": {"floating-ips": "203.0.113.7 203.0.113.8 203.0.113.9"},
        "pool": {"floatingIps": {
            "203.0.113.6": "n1", "203.0.113.7": "n1", "203.0.113.8": "n2", "203.0.113.9": null,
        }},
    });
    assert_eq!(given_to("n1", Some(&settings.to_string().into())), BTreeSet::from([ADDRESS]));
}

/// Writes an executable script. The kernel refuses to run a file that is open for writing. If the
/// test process opened the file itself, a concurrent fork could inherit the descriptor and keep the
/// file open, so a separate process writes it.
fn script(directory: &Path, body: &str) -> PathBuf {
    let path = directory.join("hook");
    let write = r#"printf '#!/bin/bash\n%s\n' "$1" >"$0" && chmod +x "$0""#;
    assert!(
        Command::new("sh").args(["-c", write]).arg(&path).arg(body).status().unwrap().success()
    );
    path
}

#[tokio::test]
async fn program_gets_the_address_and_the_node_and_its_failure_is_explained() {
    let directory = TempDir::new();
    let program = script(&directory, r#"[ "$*" = "203.0.113.7 n1" ] || exit 3"#);
    hook::run(program.clone(), ADDRESS, "n1".into()).await.unwrap();
    for (program, expected) in [(program, "exit status: 3"), ("/missing".into(), "cannot run")] {
        let error = hook::run(program, ADDRESS, "n2".into()).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn time_limit_ends_the_children_of_the_program_too() {
    let directory = TempDir::new();
    let listener = TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.unwrap();
    let port = listener.local_addr().unwrap().port();
    let child = format!("(exec 3<>/dev/tcp/127.0.0.1/{port}; echo >&3; read <&3) & wait");
    let running = hook::run(script(&directory, &child), ADDRESS, "n1".into());
    let running = spawn(TaskKind::Network, running);
    let mut of_child = BufReader::new(listener.accept().await.unwrap().0);
    of_child.read_line(&mut String::new()).await.unwrap();
    tokio::time::pause();
    assert!(matches!(running.await.unwrap(), Err(hook::Error::TimedOut { .. })));
    assert_eq!(of_child.read(&mut [0]).await.unwrap(), 0);
}
