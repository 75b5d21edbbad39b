//! Parsers for the values of annotations. Every value that they return is safe to put into a
//! header.

use http::{HeaderName, Method};
use ipnet::IpNet;

use crate::policy::{Protocol, parse_network};
use crate::template::{self, Part};

/// The maximum number of variables in a template. Each may copy a whole header of a request.
const MAX_VARIABLES: usize = 16;

/// A parser, with a description of what it accepts.
pub struct Syntax<T> {
    pub expected: &'static str,
    pub parse: fn(&str) -> Option<T>,
}

/// The spellings of Go's `strconv.ParseBool`.
pub const BOOL: Syntax<bool> = Syntax {
    expected: "true or false",
    parse: |text| match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Some(true),
        "false" | "f" | "0" => Some(false),
        _ => None,
    },
};

pub const NUMBER: Syntax<u32> =
    Syntax { expected: "a whole number", parse: |text| text.parse().ok() };

pub const SECONDS: Syntax<u32> = Syntax {
    expected: "a positive number of seconds",
    parse: |text| {
        let number = text.strip_suffix('s').unwrap_or(text);
        number.parse().ok().filter(|seconds| *seconds > 0)
    },
};

pub const SIZE: Syntax<u64> = Syntax {
    expected: "a size such as 512k, 8m or 1g, or 0 for no limit",
    parse: |text| {
        let number = text.trim_end_matches(|it: char| it.is_ascii_alphabetic());
        let shift = match text[number.len()..].to_ascii_lowercase().as_str() {
            "" | "b" => 0,
            "k" | "kb" | "ki" => 10,
            "m" | "mb" | "mi" => 20,
            "g" | "gb" | "gi" => 30,
            _ => return None,
        };
        number.parse::<u64>().ok()?.checked_mul(1 << shift)
    },
};

pub const NETWORKS: Syntax<Vec<IpNet>> = Syntax {
    expected: "IP addresses or CIDRs, separated by commas",
    parse: |text| {
        let networks: Vec<IpNet> = list(text).map(parse_network).collect::<Option<_>>()?;
        (!networks.is_empty()).then_some(networks)
    },
};

pub const TEXT: Syntax<String> = Syntax {
    expected: "text without control characters",
    parse: |text| (!text.contains(char::is_control)).then(|| text.to_owned()),
};

pub const TEMPLATE: Syntax<String> = Syntax {
    expected: "ASCII without spaces, with at most 16 variables, and only common ones such as $1, $host and $request_uri",
    parse: template,
};

pub const URL: Syntax<String> = Syntax {
    expected: "a URL or an absolute path, with at most 16 variables, and only common ones such as $host and $request_uri",
    parse: |text| {
        let starts = ["http://", "https://", "$scheme://", "$pass_access_scheme://", "/"];
        if starts.iter().any(|start| text.starts_with(start)) { template(text) } else { None }
    },
};

pub const REDIRECT_CODE: Syntax<u16> = Syntax {
    expected: "a status code from 300 to 308",
    parse: |text| text.parse().ok().filter(|code| (300..=308).contains(code)),
};

pub const METHOD: Syntax<String> = Syntax {
    expected: "an HTTP method",
    parse: |text| {
        let method: Method = text.to_ascii_uppercase().parse().ok()?;
        (method != Method::CONNECT).then(|| method.to_string())
    },
};

pub const TOKEN: Syntax<String> =
    Syntax { expected: "a name without spaces or separators", parse: token };

pub const TOKENS: Syntax<Vec<String>> = Syntax {
    expected: "names, separated by commas",
    parse: |text| list(text).map(token).collect(),
};

pub const COOKIE_ATTRIBUTE: Syntax<String> = Syntax {
    expected: "ASCII without spaces or semicolons",
    parse: |text| (is_visible(text) && !text.contains(';')).then(|| text.to_owned()),
};

pub const PROTOCOL: Syntax<Protocol> = Syntax {
    expected: "HTTP, HTTPS, AUTO_HTTP, GRPC or GRPCS",
    parse: |text| match text.to_ascii_uppercase().as_str() {
        "HTTP" => Some(Protocol::Http),
        "HTTPS" => Some(Protocol::Https),
        "AUTO_HTTP" => Some(Protocol::SameAsClient),
        "GRPC" => Some(Protocol::Grpc),
        "GRPCS" => Some(Protocol::Grpcs),
        _ => None,
    },
};

/// The non-empty items of a comma-separated list.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|it| !it.is_empty())
}

/// The item of `choices` that equals `text`, ignoring case.
pub fn one_of(text: &str, choices: &[&'static str]) -> Option<&'static str> {
    let mut choices = choices.iter().copied();
    choices.find(|choice| choice.eq_ignore_ascii_case(text))
}

pub fn template(text: &str) -> Option<String> {
    let is_known = !template::parts(text).any(|part| matches!(part, Part::Unknown(_)));
    let is_short = text.matches('$').count() <= MAX_VARIABLES;
    (is_known && is_short && is_visible(text)).then(|| text.to_owned())
}

fn token(text: &str) -> Option<String> {
    text.parse::<HeaderName>().ok().map(|_| text.to_owned())
}

fn is_visible(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic())
}
