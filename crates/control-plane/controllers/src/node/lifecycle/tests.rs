//! Zone states and eviction rates.

use super::zones::{ZoneState, eviction_interval_ms, state};

#[test]
fn zone_states_and_rates_match_upstream() {
    for (num_ready, num_not_ready, zone) in [
        (3, 0, ZoneState::Normal),
        (1, 2, ZoneState::Normal),
        (2, 3, ZoneState::PartialDisruption),
        (5, 4, ZoneState::Normal),
        (0, 1, ZoneState::FullDisruption),
    ] {
        assert_eq!(
            state(num_ready, num_not_ready),
            zone,
            "{num_ready} ready, {num_not_ready} not"
        );
    }
    assert_eq!(
        eviction_interval_ms(ZoneState::Normal, 10, false),
        Some(10_000)
    );
    assert_eq!(
        eviction_interval_ms(ZoneState::PartialDisruption, 50, false),
        None,
        "small zones stop"
    );
    assert_eq!(
        eviction_interval_ms(ZoneState::PartialDisruption, 51, false),
        Some(100_000)
    );
    assert_eq!(
        eviction_interval_ms(ZoneState::FullDisruption, 10, false),
        Some(10_000)
    );
    assert_eq!(
        eviction_interval_ms(ZoneState::FullDisruption, 10, true),
        None,
        "all zones are down"
    );
}
