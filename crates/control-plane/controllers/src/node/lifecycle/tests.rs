//! Zone states and eviction rates.

use super::zones::ZoneState::{FullDisruption, Normal, PartialDisruption};
use super::zones::{eviction_interval_ms, state};

#[test]
fn zone_states_and_rates_match_upstream() {
    for (num_ready, num_not_ready, zone) in [
        (3, 0, Normal),
        (1, 2, Normal),
        (2, 3, PartialDisruption),
        (5, 4, Normal),
        (0, 1, FullDisruption),
    ] {
        assert_eq!(state(num_ready, num_not_ready), zone, "{num_ready} ready, {num_not_ready} not");
    }
    for (zone, num_nodes, all_down, interval) in [
        (Normal, 10, false, Some(10_000)),
        (PartialDisruption, 50, false, None), // small zones stop evicting
        (PartialDisruption, 51, false, Some(100_000)),
        (FullDisruption, 10, false, Some(10_000)),
        (FullDisruption, 10, true, None),
    ] {
        assert_eq!(eviction_interval_ms(zone, num_nodes, all_down), interval);
    }
}
