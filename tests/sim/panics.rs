//! Captures the first panic of a run, which ends it. Later panics are only consequences.
//!
//! The panic hook itself prints the command that replays the seed, because a panic in one of the
//! product's tasks aborts.

use std::cell::{Cell, RefCell};
use std::panic::PanicHookInfo;
use std::path::Path;
use std::sync::{Arc, Once};

use tokio::sync::Notify;

/// The first panic of a run.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The stem of the file that panicked, usually an invariant's. `openraft` for all of Raft's own
    /// assertions.
    pub checker: String,
    pub message: String,
}

thread_local! {
    static FIRST_FAILURE: RefCell<Option<Failure>> = const { RefCell::new(None) };
    static PANICKED: RefCell<Arc<Notify>> = RefCell::default();
    /// The seed to print on failure; `None` if the run is expected to fail.
    static REPLAY_SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Begins a run on this thread. Its first panic is recorded, and printed if there is a `seed` to
/// replay.
pub fn begin_run(seed: Option<u64>) {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let default_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let is_first = FIRST_FAILURE.with_borrow(Option::is_none);
            if is_first {
                FIRST_FAILURE.set(Some(Failure::from_panic(info)));
            }
            if let Some(seed) = REPLAY_SEED.get() {
                default_hook(info);
                if is_first {
                    eprintln!("{}", replay_hint(seed));
                }
            }
            PANICKED.with_borrow(|panicked| panicked.notify_one());
        }));
    });
    FIRST_FAILURE.set(None);
    PANICKED.take();
    REPLAY_SEED.set(seed);
}

fn replay_hint(seed: u64) -> String {
    format!(
        "SEED {seed} FAILED. To replay it: \
         KONTIKI_SIM_SEED={seed} cargo nextest run -p kontiki-sim part_0 --no-capture"
    )
}

impl Failure {
    fn from_panic(info: &PanicHookInfo<'_>) -> Self {
        let path = info.location().map_or("", |location| location.file());
        let file = Path::new(path).file_stem().unwrap_or_default();
        Self {
            checker: if path.contains("/openraft-") {
                "openraft".to_owned()
            } else {
                file.display().to_string()
            },
            message: info.payload_as_str().unwrap_or_default().to_owned(),
        }
    }
}

/// Waits for a panic anywhere on this thread.
pub async fn any() {
    let panicked = PANICKED.with_borrow(Arc::clone);
    panicked.notified().await;
}

/// Takes the first panic on this thread.
pub fn take() -> Option<Failure> {
    FIRST_FAILURE.take()
}
