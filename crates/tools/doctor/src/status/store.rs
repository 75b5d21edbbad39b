//! How full the store is, in the words of `kontiki status` and `kontiki doctor`.

use kontiki_client::grpc::StoreUsage;
use kontiki_io::output::size;
use kontiki_io::style::Style;

/// The same thresholds as in the alerts.
const WARNING_PERCENT: u64 = 80;
const CRITICAL_PERCENT: u64 = 95;
const OBJECTS_REMEDY: &str =
    "delete objects, or give the replicas more memory or a larger store-quota";
const EVENTS_REMEDY: &str =
    "shorten event-ttl, or give the replicas more memory or a larger store-quota";

/// A statement about the store.
pub struct Finding {
    pub style: Style,
    pub text: String,
    /// What to do, unless the style is plain.
    pub remedy: &'static str,
}

/// The size of the objects, and that of the Events if they are close to their limit.
pub fn findings(usage: &StoreUsage) -> Vec<Finding> {
    let percent =
        |size_bytes: u64, quota_bytes: u64| size_bytes.saturating_mul(100) / quota_bytes.max(1);
    let objects = percent(usage.size_bytes, usage.quota_bytes);
    let style = match objects {
        ..WARNING_PERCENT => Style::Plain,
        WARNING_PERCENT..CRITICAL_PERCENT => Style::Warning,
        CRITICAL_PERCENT.. => Style::Bad,
    };
    let mut text =
        format!("{} of {} used ({objects}%)", size(usage.size_bytes), size(usage.quota_bytes));
    if style != Style::Plain {
        text = format!(
            "{text}; {} sets the quota, and new objects are refused at 100%",
            usage.limited_by
        );
    }
    let mut findings = vec![Finding { style, text, remedy: OBJECTS_REMEDY }];
    let events = percent(usage.events_size_bytes, usage.events_quota_bytes);
    if events >= WARNING_PERCENT {
        let room = size(usage.events_quota_bytes);
        findings.push(Finding {
            style: Style::Warning,
            text: format!("Events use {events}% of their {room}, and new ones are dropped at 100%"),
            remedy: EVENTS_REMEDY,
        });
    }
    findings
}

pub fn print(usage: &StoreUsage) {
    for Finding { style, text, remedy } in findings(usage) {
        let line = match style {
            Style::Plain => format!("store: {text}"),
            _ => format!("store: {text}; {remedy}"),
        };
        println_styled!(style.of(line));
    }
}
