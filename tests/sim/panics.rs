//! The first panic of a run ends it: what comes after is a consequence, and a replica that panicked makes the others wait.
//!
//! It is printed with the command that brings it back, right where it happens: what the product spawns ends the process when
//! it panics, so that nobody comes to say more.

use std::cell::{Cell, RefCell};
use std::panic::PanicHookInfo;
use std::path::Path;
use std::sync::{Arc, Once};

use tokio::sync::Notify;

/// What a run broke.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The file that noticed, without its ending: mostly that of an invariant. `openraft` for all of Raft's own assertions.
    pub checker: String,
    pub words: String,
}

thread_local! {
    /// Of the run on this thread.
    static FIRST: RefCell<Option<Failure>> = const { RefCell::new(None) };
    static BROKEN: RefCell<Arc<Notify>> = RefCell::default();
    /// The command that repeats it; none for one that is meant to break.
    static REPLAY: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Begins a run on this thread. Its first panic is noted, and printed with the `seed` to replay, if there is one.
pub fn note(seed: Option<u64>) {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let is_first = FIRST.with_borrow(Option::is_none);
            if is_first {
                FIRST.set(Some(Failure::of(info)));
            }
            if let Some(seed) = REPLAY.get() {
                usual(info);
                if is_first {
                    eprintln!("{}", replay(seed));
                }
            }
            BROKEN.with_borrow(|broken| broken.notify_one());
        }));
    });
    FIRST.set(None);
    BROKEN.take();
    REPLAY.set(seed);
}

/// How to see a failure again.
fn replay(seed: u64) -> String {
    format!(
        "SEED {seed} FAILS. To replay it: \
         KONTIKI_SIM_SEED={seed} cargo nextest run -p kontiki-sim part_0 --no-capture"
    )
}

impl Failure {
    fn of(info: &PanicHookInfo<'_>) -> Self {
        let payload = info.payload();
        let text = payload.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| payload.downcast_ref::<&str>().copied());
        let path = info.location().map_or("", |place| place.file());
        let file = Path::new(path).file_stem().unwrap_or_default();
        Self {
            checker: if path.contains("/openraft-") {
                "openraft".to_owned()
            } else {
                file.display().to_string()
            },
            words: text.unwrap_or_default().to_owned(),
        }
    }
}

/// Waits for a panic anywhere on this thread.
pub async fn any() {
    let broken = BROKEN.with_borrow(Arc::clone);
    broken.notified().await;
}

/// Takes the first panic on this thread.
pub fn take() -> Option<Failure> {
    FIRST.take()
}
