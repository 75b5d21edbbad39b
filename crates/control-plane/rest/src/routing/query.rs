//! Parses query strings into the options of the verbs, as leniently (booleans) and as strictly
//! (everything else) as upstream.
//!
//! Only checks what upstream checks before executing the verb. Selectors, revisions and tokens are
//! parsed by the verbs.

use std::time::Duration;

use kontiki_apimachinery::duration;
use kontiki_apimachinery::field_error::{FieldError, reject_invalid_options};
use kontiki_apiserver::{
    DeleteOptions, GetOptions, ListOptions, LogOptions, RevisionMatch, WatchOptions, WriteOptions,
};
use kontiki_base::status::Status;
use serde_json::json;

use crate::routing::urlencoded;

/// Upstream's name for the options of both a list and a watch.
const OPTIONS_KIND: &str = "ListOptions";
const MATCH: &str = "resourceVersionMatch";
const MATCH_AND_CONTINUE: &str = "resourceVersionMatch is forbidden when continue is provided";

#[derive(Debug, Default)]
pub struct Query(Vec<(String, String)>);

impl Query {
    pub fn parse(query: Option<&str>) -> Result<Self, Status> {
        urlencoded::pairs(query.unwrap_or("")).map(Self)
    }

    /// The first value of a parameter.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    /// All values of a repeated parameter.
    pub fn all<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    /// The first value of a parameter, unless it is empty.
    pub fn text(&self, key: &str) -> Option<String> {
        self.get(key).filter(|value| !value.is_empty()).map(str::to_owned)
    }

    /// Parses a boolean like `Convert_Slice_string_To_bool`: anything but `false` and `0` is true.
    pub fn flag(&self, key: &str) -> bool {
        self.get(key).is_some_and(parse_bool)
    }

    /// Parses an integer. Errors match Go's `strconv.ParseInt`.
    pub fn number(&self, key: &str) -> Result<Option<i64>, Status> {
        let Some(text) = self.get(key).filter(|text| !text.is_empty()) else {
            return Ok(None);
        };
        text.parse().map(Some).map_err(|error: std::num::ParseIntError| {
            use std::num::IntErrorKind::{NegOverflow, PosOverflow};
            let reason = match error.kind() {
                PosOverflow | NegOverflow => "value out of range",
                _ => "invalid syntax",
            };
            Status::bad_request(format!("strconv.ParseInt: parsing {text:?}: {reason}"))
        })
    }

    pub fn pretty(&self) -> Option<bool> {
        self.get("pretty").map(parse_bool)
    }

    /// Parses the `timeout` parameter, a Go duration.
    pub fn timeout(&self) -> Result<Option<Duration>, Status> {
        let Some(text) = self.get("timeout").filter(|text| !text.is_empty()) else {
            return Ok(None);
        };
        duration::parse(text).map(Some).map_err(|_| {
            Status::bad_request(format!("invalid timeout specified in the request URL: {text:?}"))
        })
    }
}

fn parse_bool(text: &str) -> bool {
    !text.eq_ignore_ascii_case("false") && text != "0"
}

pub fn get_options(query: &Query) -> GetOptions {
    GetOptions { resource_version: query.text("resourceVersion") }
}

/// Parses the options of list and deletecollection.
pub fn list_options(query: &Query) -> Result<ListOptions, Status> {
    let match_param = query.text(MATCH);
    let options = ListOptions {
        label_selector: query.text("labelSelector"),
        field_selector: query.text("fieldSelector"),
        limit: query.number("limit")?.unwrap_or(0).try_into().unwrap_or(0),
        continue_: query.text("continue"),
        resource_version: query.text("resourceVersion"),
        resource_version_match: match match_param.as_deref() {
            Some("Exact") => Some(RevisionMatch::Exact),
            Some("NotOlderThan") => Some(RevisionMatch::NotOlderThan),
            _ => None,
        },
        max_bytes: 0,
    };
    query.number("timeoutSeconds")?;
    let mut errors = Vec::new();
    if let Some(value) = &match_param {
        if options.resource_version.is_none() {
            let rule = "resourceVersionMatch is forbidden unless resourceVersion is provided";
            errors.push(FieldError::forbidden(MATCH, rule));
        }
        if options.continue_.is_some() {
            errors.push(FieldError::forbidden(MATCH, MATCH_AND_CONTINUE));
        }
        if options.resource_version_match.is_none() {
            let supported = ["Exact", "NotOlderThan", ""];
            errors.push(FieldError::not_supported(MATCH, value, &supported));
        }
        if value == "Exact" && options.resource_version.as_deref() == Some("0") {
            let rule = "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"";
            errors.push(FieldError::forbidden(MATCH, rule));
        }
    }
    if query.get("sendInitialEvents").is_some() {
        let rule = "sendInitialEvents is forbidden for list";
        errors.push(FieldError::forbidden("sendInitialEvents", rule));
    }
    reject_invalid_options(OPTIONS_KIND, &errors)?;
    Ok(options)
}

pub fn watch_options(query: &Query) -> Result<WatchOptions, Status> {
    let timeout = query.number("timeoutSeconds")?.and_then(|seconds| u64::try_from(seconds).ok());
    let options = WatchOptions {
        label_selector: query.text("labelSelector"),
        field_selector: query.text("fieldSelector"),
        resource_version: query.text("resourceVersion"),
        bookmarks: query.flag("allowWatchBookmarks"),
        send_initial_events: query.get("sendInitialEvents").map(parse_bool),
        timeout: timeout.filter(|seconds| *seconds > 0).map(Duration::from_secs),
    };
    let mut errors = Vec::new();
    let match_param = query.text(MATCH);
    let is_not_older_than = match_param.as_deref() == Some("NotOlderThan");
    if options.send_initial_events.is_some() && !is_not_older_than {
        let rule = "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan";
        errors.push(FieldError::forbidden(MATCH, rule));
    }
    if let Some(value) = match_param {
        if options.send_initial_events.is_none() {
            let rule =
                "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided";
            errors.push(FieldError::forbidden(MATCH, rule));
        }
        if !is_not_older_than {
            errors.push(FieldError::not_supported(MATCH, value, &["NotOlderThan"]));
        }
        if query.text("continue").is_some() {
            errors.push(FieldError::forbidden(MATCH, MATCH_AND_CONTINUE));
        }
    }
    reject_invalid_options(OPTIONS_KIND, &errors)?;
    Ok(options)
}

/// `kind` is upstream's name for the options: `CreateOptions`, `UpdateOptions` or `PatchOptions`.
pub fn write_options(query: &Query, kind: &str) -> Result<WriteOptions, Status> {
    let dry_run: Vec<&str> = query.all("dryRun").collect();
    let validation = query.get("fieldValidation").unwrap_or("");
    WriteOptions::checked(kind, &dry_run, query.text("fieldManager"), validation)
}

/// Parses the options of a delete request without a body, by converting them to the equivalent
/// body.
pub fn delete_options(query: &Query) -> Result<DeleteOptions, Status> {
    let orphans = query.get("orphanDependents").map(parse_bool);
    let dry_run: Vec<&str> = query.all("dryRun").collect();
    DeleteOptions::from_json(json!({
        "gracePeriodSeconds": query.number("gracePeriodSeconds")?,
        "orphanDependents": orphans,
        "propagationPolicy": query.text("propagationPolicy"),
        "dryRun": dry_run,
    }))
}

pub fn log_options(query: &Query) -> Result<LogOptions, Status> {
    Ok(LogOptions {
        container: query.text("container"),
        follow: query.flag("follow"),
        previous: query.flag("previous"),
        since_seconds: query.number("sinceSeconds")?,
        since_time: query.text("sinceTime"),
        timestamps: query.flag("timestamps"),
        tail_lines: query.number("tailLines")?,
        limit_bytes: query.number("limitBytes")?,
    })
}

#[cfg(test)]
mod tests {
    use kontiki_apiserver::Propagation;

    use super::*;

    fn query(text: &str) -> Query {
        Query::parse(Some(text)).unwrap()
    }

    #[test]
    fn list_option_errors_match_upstream() {
        let prefix = "ListOptions.meta.k8s.io \"\" is invalid: ";
        for (text, message) in [
            ("limit=abc", "strconv.ParseInt: parsing \"abc\": invalid syntax".to_owned()),
            (
                "limit=99999999999999999999",
                "strconv.ParseInt: parsing \"99999999999999999999\": value out of range".into(),
            ),
            (
                "resourceVersionMatch=Exact",
                format!(
                    "{prefix}resourceVersionMatch: Forbidden: resourceVersionMatch is forbidden unless resourceVersion is provided"
                ),
            ),
            (
                "resourceVersion=1&resourceVersionMatch=x",
                format!(
                    "{prefix}resourceVersionMatch: Unsupported value: \"x\": supported values: \"Exact\", \"NotOlderThan\", \"\""
                ),
            ),
            (
                "sendInitialEvents=true",
                format!(
                    "{prefix}sendInitialEvents: Forbidden: sendInitialEvents is forbidden for list"
                ),
            ),
        ] {
            assert_eq!(list_options(&query(text)).unwrap_err().message, message, "{text}");
        }
        let options =
            list_options(&query("limit=500&continue=abc&labelSelector=a%3Db%2Cc")).unwrap();
        assert_eq!((options.limit, options.label_selector.as_deref()), (500, Some("a=b,c")));
    }

    #[test]
    fn send_initial_events_requires_not_older_than() {
        assert!(watch_options(&query("sendInitialEvents=true")).is_err());
        assert!(watch_options(&query("resourceVersionMatch=NotOlderThan")).is_err());
        let options = watch_options(&query(
            "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=1&timeoutSeconds=5",
        ));
        let options = options.unwrap();
        assert_eq!(options.send_initial_events, Some(true));
        assert_eq!((options.bookmarks, options.timeout), (true, Some(Duration::from_secs(5))));
    }

    #[test]
    fn delete_options_are_parsed_from_the_query() {
        let options =
            delete_options(&query("gracePeriodSeconds=0&propagationPolicy=Foreground&dryRun=All"));
        let options = options.unwrap();
        assert_eq!(options.grace_period_seconds, Some(0));
        assert_eq!(options.propagation, Some(Propagation::Foreground));
        assert!(options.dry_run);
        assert!(delete_options(&query("dryRun=")).is_err());
        let options = delete_options(&query("orphanDependents=false")).unwrap();
        assert_eq!(options.propagation, Some(Propagation::Background));
    }

    #[test]
    fn booleans_and_durations_parse_like_go() {
        let flags = query("a&b=false&c=0&d=1&e=FALSE&f=yes");
        let on: Vec<&str> =
            ["a", "b", "c", "d", "e", "f", "g"].into_iter().filter(|key| flags.flag(key)).collect();
        assert_eq!(on, ["a", "d", "f"]);
        for (text, ms) in [("1m30s", 90_000), ("53.5s", 53_500), ("1h0m0.5s", 3_600_500)] {
            let timeout = query(&format!("timeout={text}")).timeout().unwrap();
            assert_eq!(timeout, Some(Duration::from_millis(ms)), "{text}");
        }
        for invalid in ["5", "x", "1w", ".", "s", ".s", "1.2.3s", "-1s"] {
            assert!(query(&format!("timeout={invalid}")).timeout().is_err(), "{invalid}");
        }
    }
}
