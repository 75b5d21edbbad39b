//! The named formats, such as `format.named('dns1123Label')`.

use base64::Engine as _;
use base64::engine::GeneralPurpose;
use base64::engine::general_purpose::PAD;
use chrono::{DateTime, NaiveDate};
use kontiki_apimachinery::names;

use super::url::Url;

/// Go ignores the unused bits of the last character.
pub(super) const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// A named format. `check` returns error messages, and none for a valid string.
pub struct Format {
    pub name: &'static str,
    pub(super) check: fn(&str) -> Vec<String>,
}

impl std::fmt::Debug for Format {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

pub(super) static FORMATS: &[Format] = &[
    Format { name: "dns1123Label", check: names::dns1123_label },
    Format { name: "dns1123Subdomain", check: names::dns1123_subdomain },
    Format { name: "dns1035Label", check: names::dns1035_label },
    Format { name: "qualifiedName", check: names::qualified_name },
    Format { name: "dns1123LabelPrefix", check: |text| names::name_is_dns_label(text, true) },
    Format {
        name: "dns1123SubdomainPrefix",
        check: |text| names::name_is_dns_subdomain(text, true),
    },
    Format { name: "dns1035LabelPrefix", check: |text| names::name_is_dns1035_label(text, true) },
    Format { name: "labelValue", check: names::label_value },
    Format {
        name: "uri",
        check: |text| Url::parse_request_uri(text).err().iter().map(ToString::to_string).collect(),
    },
    Format {
        name: "uuid",
        check: |text| error_unless(is_uuid(text), "does not match the UUID format"),
    },
    Format { name: "byte", check: |text| error_unless(is_base64(text), "invalid base64") },
    Format {
        name: "date",
        check: |text| {
            let is_date = NaiveDate::parse_from_str(text, "%Y-%m-%d").is_ok();
            error_unless(is_date && text.len() == 10, "invalid date")
        },
    },
    Format {
        name: "datetime",
        check: |text| error_unless(DateTime::parse_from_rfc3339(text).is_ok(), "invalid datetime"),
    },
];

/// Whether `text` has the format `byte`, which for upstream excludes the empty string.
pub fn is_base64(text: &str) -> bool {
    !text.is_empty() && BASE64.decode(text).is_ok()
}

fn error_unless(holds: bool, message: &str) -> Vec<String> {
    if holds { Vec::new() } else { vec![message.to_owned()] }
}

/// Whether `text` is a UUID. Each dash is optional.
fn is_uuid(text: &str) -> bool {
    let rest = [8, 4, 4, 4, 12].into_iter().try_fold(text, |rest, n_digits| {
        let is_first_group = n_digits == 8;
        let rest = if is_first_group { rest } else { rest.strip_prefix('-').unwrap_or(rest) };
        let (digits, rest) = rest.split_at_checked(n_digits)?;
        digits.bytes().all(|byte| byte.is_ascii_hexdigit()).then_some(rest)
    });
    rest == Some("")
}
