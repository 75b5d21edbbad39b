//! Removes old events from the history that watches resume from. The state machine has no clock, so
//! each replica trims its own history.

use kontiki_apiserver::ApiServer;
use kontiki_base::ticks;
use kontiki_state::TRIM_INTERVAL;

/// Runs until it is aborted.
pub(crate) async fn trim(api: ApiServer) {
    loop {
        api.trim_watch_history();
        ticks::next(TRIM_INTERVAL).await;
    }
}
