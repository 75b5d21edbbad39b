//! Writes Prometheus' text format for metrics that are computed at the time of a scrape. All other
//! metrics are in [`metrics`](crate::metrics).

use std::fmt::{Display, Write as _};

#[derive(Debug, Default)]
pub struct Exposition(pub String);

impl Exposition {
    /// Appends a metric and its samples, which are `(labels, value)` pairs. `labels` must be empty,
    /// or already escaped and enclosed in braces. A value may be followed by a space and a
    /// timestamp.
    pub fn add(
        &mut self,
        [name, kind, help]: [&str; 3],
        samples: impl IntoIterator<Item = (impl Display, impl Display)>,
    ) {
        // Writing to a string cannot fail.
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, value) in samples {
            let _ = writeln!(self.0, "{name}{labels} {value}");
        }
    }
}
