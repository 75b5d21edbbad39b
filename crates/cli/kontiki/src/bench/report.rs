//! What every measurement tells: its figures, what each process took for them, how both varied between runs, and the settings.

use std::iter;

use serde_json::{Map, Value, json};

use super::percentile;
use crate::output;

/// Named values that belong together. A name ends with its unit.
pub type Row = Vec<(&'static str, f64)>;

/// The figures of one run. They begin with what a `Meter` tells of the processes, so that no measurement lacks it.
#[derive(Debug, Default)]
pub struct Figures {
    /// Rows by what they are about.
    rows: Vec<(String, Row)>,
    /// The same by process.
    processes: Vec<(String, Row)>,
    /// Why the first operation failed that did.
    first_failure: Option<String>,
}

/// The least value of several runs, their median, and the greatest.
type Spread = [f64; 3];

/// All runs of a measurement.
pub struct Report {
    /// Its name.
    pub bench: &'static str,
    /// What it was told, and where it ran.
    pub settings: Value,
    /// What came of it.
    pub runs: Vec<Figures>,
}

impl Figures {
    /// What processes took, before anything else is known.
    pub(super) fn of_processes(processes: Vec<(String, Row)>) -> Self {
        Self {
            processes,
            ..Self::default()
        }
    }

    /// The same with a further row.
    pub fn with(mut self, about: impl Into<String>, row: Row) -> Self {
        self.rows.push((about.into(), row));
        self
    }

    /// The same with the reason of a failure, unless there is an earlier one.
    pub fn with_failure(mut self, failure: Option<String>) -> Self {
        self.first_failure = self.first_failure.or(failure);
        self
    }

    /// The same with all figures of a phase.
    pub fn with_phase(mut self, phase: &str, figures: Self) -> Self {
        let named = |(about, row): (String, Row)| (format!("{phase}: {about}"), row);
        self.rows.extend(figures.rows.into_iter().map(named));
        let processes = figures.processes.into_iter();
        self.processes.extend(processes.map(named));
        self.with_failure(figures.first_failure)
    }

    /// The sum of a value of some processes.
    pub fn sum(&self, key: &str, is_one: impl Fn(&str) -> bool) -> f64 {
        let processes = self.processes.iter();
        let rows = processes.filter(|(name, _)| is_one(name));
        let values = rows.flat_map(|(_, row)| row);
        let values = values.filter(|(of, _)| *of == key);
        values.map(|(_, value)| value).sum()
    }
}

fn spreads(
    runs: &[Figures],
    rows: fn(&Figures) -> &Vec<(String, Row)>,
) -> Vec<(&str, Vec<(&'static str, Spread)>)> {
    let spread = |about: &str, key: &str| {
        let rows = runs.iter().flat_map(rows);
        let row = rows.filter(|(of, _)| of == about).flat_map(|(_, row)| row);
        let values = row.filter(|(of, _)| *of == key).map(|(_, value)| *value);
        let mut values: Vec<f64> = values.collect();
        values.sort_unstable_by(f64::total_cmp);
        [0, 50, 100].map(|percent| percentile(&values, percent).unwrap_or(f64::NAN))
    };
    let first = runs.first().into_iter().flat_map(rows);
    let spreads = first.map(|(about, row)| {
        let row = row.iter().map(|(key, _)| (*key, spread(about, key)));
        (about.as_str(), row.collect())
    });
    spreads.collect()
}

impl Report {
    fn first_failure(&self) -> Option<&String> {
        self.runs.iter().find_map(|run| run.first_failure.as_ref())
    }

    /// For machines.
    pub fn to_json(&self) -> Value {
        let all = |rows| -> Map<String, Value> {
            let spread = |(key, [min, median, max]): (&str, Spread)| {
                let spread = json!({ "min": min, "median": median, "max": max });
                (key.to_owned(), spread)
            };
            let row = |(about, row): (&str, Vec<_>)| {
                let row: Map<_, _> = row.into_iter().map(spread).collect();
                (about.to_owned(), row.into())
            };
            spreads(&self.runs, rows).into_iter().map(row).collect()
        };
        json!({
            "bench": self.bench,
            "settings": self.settings,
            "figures": all(|run| &run.rows),
            "processes": all(|run| &run.processes),
            "firstFailure": self.first_failure(),
        })
    }

    /// For people.
    pub fn print(&self) {
        println!("{}: {}", self.bench, self.settings);
        // Rows of the same columns make one table.
        let mut tables: Vec<(Vec<String>, Vec<Vec<String>>)> = Vec::new();
        let rows = spreads(&self.runs, |run| &run.rows).into_iter();
        for (about, row) in rows.chain(spreads(&self.runs, |run| &run.processes)) {
            let keys = row.iter().map(|(key, _)| title(key));
            let head: Vec<String> = iter::once(String::new()).chain(keys).collect();
            let cells = row.iter().map(|(_, spread)| cell(*spread));
            let cells = iter::once(about.to_owned()).chain(cells).collect();
            match tables.iter_mut().find(|(known, _)| *known == head) {
                Some((_, rows)) => rows.push(cells),
                None => tables.push((head, vec![cells])),
            }
        }
        for (head, rows) in &tables {
            println!();
            let head: Vec<&str> = head.iter().map(String::as_str).collect();
            output::table(&head, rows);
        }
        if let Some(failure) = self.first_failure() {
            println!("\nthe first failure: {failure}");
        }
    }
}

/// `p50Ms` as the head of a column: `P50 MS`.
fn title(key: &str) -> String {
    let mut title = String::new();
    for letter in key.chars() {
        if letter.is_ascii_uppercase() {
            title.push(' ');
        }
        title.push(letter.to_ascii_uppercase());
    }
    title
}

fn cell([min, median, max]: Spread) -> String {
    if min.total_cmp(&max).is_eq() {
        short(median)
    } else {
        format!("{} ({} to {})", short(median), short(min), short(max))
    }
}

fn short(value: f64) -> String {
    match value.abs() {
        1e6.. => format!("{:.1}M", value / 1e6),
        100.0.. => format!("{value:.0}"),
        size if size.fract() == 0.0 => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.3}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(per_second: f64) -> Figures {
        let processes = vec![("server-1".to_owned(), vec![("cpuPercent", 7.0)])];
        Figures::of_processes(processes).with("requests", vec![("perSecond", per_second)])
    }

    #[test]
    fn figures_of_several_runs_are_told_with_their_spread() {
        let report = Report {
            bench: "get",
            settings: json!({ "count": 5 }),
            runs: [300.0, 100.0, 110.0].map(run).into(),
        };
        let told = report.to_json();
        let spread = json!({ "min": 100.0, "median": 110.0, "max": 300.0 });
        assert_eq!(told["figures"]["requests"]["perSecond"], spread);
        assert_eq!(told["processes"]["server-1"]["cpuPercent"]["median"], 7.0);
        assert_eq!(cell([100.0, 110.0, 300.0]), "110 (100 to 300)");
        assert_eq!(title("cpuMsPerOperation"), "CPU MS PER OPERATION");
    }

    #[test]
    fn figures_of_a_phase_bear_its_name() {
        let all = run(1.0).with_phase("later", run(2.0));
        assert_eq!(all.rows[1].0, "later: requests");
        assert_eq!(all.sum("cpuPercent", |name| name == "later: server-1"), 7.0);
    }

    #[test]
    fn numbers_are_as_short_as_their_size_allows() {
        let all = [0.0, 0.25, 17.26, 3471.4, 45_678_592.0, -3.0, 6.0];
        let told = all.map(short).join(" ");
        assert_eq!(told, "0 0.250 17.3 3471 45.7M -3 6");
    }
}
