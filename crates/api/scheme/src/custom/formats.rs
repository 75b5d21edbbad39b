//! String formats that upstream checks (`kube-openapi/pkg/validation/strfmt`). Unknown formats are
//! accepted.

use std::net::Ipv6Addr;
use std::sync::LazyLock;

use k8s_openapi::jiff::civil::Date;
use kontiki_apimachinery::ip::parse_cidr;
use kontiki_apimachinery::names;
use regex::Regex;

macro_rules! pattern {
    ($name:ident, $pattern:literal) => {
        static $name: LazyLock<Regex> =
            LazyLock::new(|| Regex::new($pattern).expect("the built-in pattern is valid"));
    };
}

pattern!(UUID, r"(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{12}$");
pattern!(
    HOSTNAME,
    r"^([a-zA-Z0-9\p{S}\p{L}]((-?[a-zA-Z0-9\p{S}\p{L}]{0,62})?)|([a-zA-Z0-9\p{S}\p{L}](([a-zA-Z0-9-\p{S}\p{L}]{0,61}[a-zA-Z0-9\p{S}\p{L}])?)(\.)){1,}([a-zA-Z\p{L}]){2,63})$"
);
pattern!(
    EMAIL,
    r#"^("[^"]+"|[^\s"(),.:;<>@\[\]]+(\.[^\s"(),.:;<>@\[\]]+)*)@([^\s"(),.:;<>@\[\]]+(\.[^\s"(),.:;<>@\[\]]+)*|\[[0-9.]+\])$"#
);
pattern!(SSN, r"^[0-9]{3}[- ][0-9]{2}[- ][0-9]{4}$");
pattern!(HEX_COLOR, r"^#?([[:xdigit:]]{3}|[[:xdigit:]]{6})$");
pattern!(
    RGB_COLOR,
    r"^rgb\(\s*(0|[1-9]\d?|1\d\d?|2[0-4]\d|25[0-5])\s*,\s*(0|[1-9]\d?|1\d\d?|2[0-4]\d|25[0-5])\s*,\s*(0|[1-9]\d?|1\d\d?|2[0-4]\d|25[0-5])\s*\)$"
);
pattern!(
    CREDIT_CARD,
    r"^(?:4[0-9]{12}(?:[0-9]{3})?|5[1-5][0-9]{14}|6(?:011|5[0-9][0-9])[0-9]{12}|3[47][0-9]{13}|3(?:0[0-5]|[68][0-9])[0-9]{11}|(?:2131|1800|35\d{3})\d{11})$"
);
pattern!(
    MAC,
    r"(?i)^([0-9a-f]{2}((:[0-9a-f]{2}){5}|(:[0-9a-f]{2}){7}|(-[0-9a-f]{2}){5}|(-[0-9a-f]{2}){7})|[0-9a-f]{4}(\.[0-9a-f]{4}){2,3})$"
);
pattern!(
    TIME_OF_DAY,
    r"^([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](.[0-9]+)?([zZ]|[+-][0-9]{2}:[0-9]{2})$"
);

/// Whether upstream knows `format` for values of the type `kind`.
pub fn is_recognized(kind: &str, format: &str) -> bool {
    match kind {
        "" | "string" => check(format, "").is_some(),
        "integer" => matches!(format, "int32" | "int64"),
        "number" => matches!(format, "float" | "double"),
        _ => false,
    }
}

/// Whether a string is valid in a format.
pub(crate) fn is_valid(format: &str, text: &str) -> bool {
    check(format, text).unwrap_or(true)
}

/// `None` for an unknown format. Empty strings are decided without a pattern, so that looking up a
/// format compiles none.
fn check(format: &str, text: &str) -> Option<bool> {
    let matches = |pattern: &LazyLock<Regex>| !text.is_empty() && pattern.is_match(text);
    Some(match format.replace('-', "").as_str() {
        "bsonobjectid" => text.len() == 24 && text.bytes().all(|c| c.is_ascii_hexdigit()),
        "uri" => kontiki_cel::is_request_uri(text),
        "email" => !text.is_empty() && EMAIL.is_match(bare_address(text)),
        "hostname" => {
            text.len() <= 255
                && text.split('.').all(|label| label.len() <= 63)
                && matches(&HOSTNAME)
        }
        "ipv4" => text.contains('.') && is_ip(text),
        "ipv6" => text.parse::<Ipv6Addr>().is_ok(),
        "cidr" => parse_cidr(text).is_some(),
        "mac" => matches(&MAC),
        "uuid" => matches(&UUID),
        "uuid3" => matches(&UUID) && has_version(text, '3'),
        "uuid4" => matches(&UUID) && has_version(text, '4'),
        "uuid5" => matches(&UUID) && has_version(text, '5'),
        "isbn" => isbn10(text) || isbn13(text),
        "isbn10" => isbn10(text),
        "isbn13" => isbn13(text),
        "creditcard" => CREDIT_CARD.is_match(&digits(text)) && luhn(&digits(text)),
        "ssn" => matches(&SSN),
        "hexcolor" => matches(&HEX_COLOR),
        "rgbcolor" => matches(&RGB_COLOR),
        "byte" => kontiki_cel::is_base64(text),
        "date" => is_date(text),
        "duration" => kontiki_cel::parse_schema_duration(text).is_some(),
        "datetime" => is_datetime(text),
        "k8sshortname" => names::dns1123_label(text).is_empty(),
        "k8slongname" => names::dns1123_subdomain(text).is_empty(),
        "password" => true,
        _ => return None,
    })
}

/// The address in `Name <address>`.
fn bare_address(text: &str) -> &str {
    let text = text.trim();
    let named = text.strip_suffix('>').and_then(|text| text.rsplit_once('<'));
    named.map_or(text, |(_, address)| address)
}

/// Upstream allows leading zeros in an IPv4 address.
fn is_ip(text: &str) -> bool {
    let is_octet = |part: &str| !part.starts_with('+') && part.parse::<u8>().is_ok();
    text.split('.').count() == 4 && text.split('.').all(is_octet)
        || text.parse::<Ipv6Addr>().is_ok()
}

/// Versions 4 and 5 must also have the variant of RFC 4122.
fn has_version(uuid: &str, version: char) -> bool {
    let digit = |n: usize| uuid.chars().filter(|c| *c != '-').nth(n);
    digit(12) == Some(version)
        && (version == '3' || digit(16).is_some_and(|c| "89abAB".contains(c)))
}

fn digits(text: &str) -> String {
    text.chars().filter(char::is_ascii_digit).collect()
}

fn luhn(digits: &str) -> bool {
    let sum: u32 = (digits.bytes().rev().enumerate())
        .map(|(index, digit)| match (index % 2, u32::from(digit - b'0')) {
            (1, digit) if digit > 4 => digit * 2 - 9,
            (1, digit) => digit * 2,
            (_, digit) => digit,
        })
        .sum();
    sum.is_multiple_of(10)
}

fn isbn10(text: &str) -> bool {
    let text = text.replace(['-', ' '], "");
    let value = |(index, c): (usize, char)| match c {
        'X' if index == 9 => Some(10),
        c => c.to_digit(10),
    };
    let digits: Option<Vec<u32>> = text.chars().enumerate().map(value).collect();
    digits.is_some_and(|digits| {
        let weighted = digits.iter().zip(1..).map(|(digit, weight)| digit * weight);
        digits.len() == 10 && weighted.sum::<u32>().is_multiple_of(11)
    })
}

fn isbn13(text: &str) -> bool {
    let text = text.replace(['-', ' '], "");
    let digits: Option<Vec<u32>> = text.chars().map(|c| c.to_digit(10)).collect();
    digits.is_some_and(|digits| {
        let weighted = digits.iter().zip([1, 3].into_iter().cycle());
        let sum: u32 = weighted.map(|(digit, weight)| digit * weight).sum();
        digits.len() == 13 && sum.is_multiple_of(10)
    })
}

fn is_date(text: &str) -> bool {
    text.len() == "2006-01-02".len() && text.parse::<Date>().is_ok()
}

/// RFC 3339 with a zone, the letters in either case.
fn is_datetime(text: &str) -> bool {
    let parts = text.split_once(['T', 't']);
    parts.is_some_and(|(date, time)| is_date(date) && TIME_OF_DAY.is_match(time))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_format_accepts_valid_and_rejects_invalid_strings() {
        for (format, good, bad) in [
            ("uri", "https://a.example/b", "no uri"),
            ("email", "a@example.com", "a.example.com"),
            ("hostname", "a.example.com", "a_b!"),
            ("ipv4", "10.0.0.1", "10.0.0.256"),
            ("ipv6", "::1", "10.0.0.1"),
            ("cidr", "10.0.0.0/8", "10.0.0.0"),
            ("mac", "01:23:45:67:89:ab", "01:23"),
            ("mac", "01-23-45-67-89-ab", "01-23:45:67:89:ab"),
            ("uuid", "c5e2a1d4-0f3b-4a3e-9c2d-1e2f3a4b5c6d", "c5e2"),
            (
                "uuid4",
                "c5e2a1d4-0f3b-4a3e-9c2d-1e2f3a4b5c6d",
                "c5e2a1d4-0f3b-3a3e-9c2d-1e2f3a4b5c6d",
            ),
            ("isbn", "978-3-16-148410-0", "978-3-16-148410-1"),
            ("isbn10", "0-306-40615-2", "0-306-40615-3"),
            ("creditcard", "4111-1111-1111-1111", "4111-1111-1111-1112"),
            ("ssn", "123-45-6789", "12-345-6789"),
            ("hexcolor", "#fff000", "#ff"),
            ("rgbcolor", "rgb(1, 2, 255)", "rgb(1,2,256)"),
            ("byte", "YWJj", "YWJ"),
            ("date", "2026-11-25", "2026-13-25"),
            ("duration", "1h30m", "an hour"),
            ("duration", "3 days", "3 dogs"),
            ("duration", "-1.5h", "15"),
            ("email", "A B <a@example.com>", "a..b@example.com"),
            ("uri", "/a b", "http://a b/"),
            ("ipv4", "010.0.0.1", "::1"),
            ("date-time", "2026-11-25t10:00:00.5+01:00", "2026-11-25T10:00+01:00"),
            ("date-time", "2026-11-25T10:00:00Z", "2026-11-25 10:00"),
            ("bsonobjectid", "507f1f77bcf86cd799439011", "507f"),
        ] {
            assert!(is_valid(format, good), "{format} {good}");
            assert!(!is_valid(format, bad), "{format} {bad}");
        }
        assert!(is_valid("unheard-of", "anything") && is_valid("password", "x"));
    }
}
