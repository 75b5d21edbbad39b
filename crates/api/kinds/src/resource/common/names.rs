//! Names of pools, attributes and requests.

use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::names::{dns1123_subdomain, regex_error, validate_csi_driver_name};

const MAX_POOL_BYTES: usize = 253;
const MAX_ID_BYTES: usize = 32;

/// Reports a list that is longer than `max` and returns false, so that the caller skips its items.
pub fn check_len(errors: &mut Errors, path: Path<'_>, len: usize, max: usize) -> bool {
    if len > max {
        errors.too_many(path, len, max);
    }
    len <= max
}

/// A pool name consists of DNS subdomains separated by slashes.
pub fn validate_pool_name(errors: &mut Errors, path: Path<'_>, name: &str) {
    if name.is_empty() {
        errors.required(path, "");
        return;
    }
    if name.len() > MAX_POOL_BYTES {
        errors.too_long(path, MAX_POOL_BYTES);
    }
    for part in name.split('/') {
        errors.check(path, part, dns1123_subdomain);
    }
}

/// An attribute or capacity name is an identifier with an optional domain.
pub fn validate_qualified_name(errors: &mut Errors, path: Path<'_>, name: &str) {
    let parts: Vec<&str> = name.split('/').collect();
    match parts.as_slice() {
        [id] => validate_identifier(errors, path, id),
        [domain, id] => {
            if domain.is_empty() {
                errors.invalid(path, "", "the domain must not be empty");
            } else {
                validate_csi_driver_name(errors, path, domain);
            }
            if id.is_empty() {
                errors.invalid(path, "", "the name must not be empty");
            } else {
                validate_identifier(errors, path, id);
            }
        }
        // Upstream accepts names with more slashes.
        _ => {}
    }
}

/// Like [`validate_qualified_name`], but the domain is required.
pub fn validate_fully_qualified_name(errors: &mut Errors, path: Path<'_>, name: &str) {
    validate_qualified_name(errors, path, name);
    if !name.contains('/') {
        let detail = "a fully qualified name must be a domain and a name separated by a slash";
        errors.invalid(path, name, detail);
    }
}

fn validate_identifier(errors: &mut Errors, path: Path<'_>, id: &str) {
    if id.len() > MAX_ID_BYTES {
        errors.too_long(path, MAX_ID_BYTES);
    }
    let word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let has_valid_start = id.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    if !has_valid_start || !id.bytes().all(word) {
        let rule = "a valid C identifier must start with alphabetic character or '_', followed by a string of \
                    alphanumeric characters or '_'";
        let examples = &["my_name", "MY_NAME", "MyName"];
        errors.invalid(path, id, regex_error(rule, "[A-Za-z_][A-Za-z0-9_]*", examples));
    }
}

/// Whether a string is a version according to semver.org 2.0.0.
pub fn is_semver(text: &str) -> bool {
    let part = |part: &str| {
        !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
    };
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let number = |text: &str| is_number(text) && (text == "0" || !text.starts_with('0'));
    let (text, build) = match text.split_once('+') {
        Some((text, build)) => (text, Some(build)),
        None => (text, None),
    };
    let (core, pre) = match text.split_once('-') {
        Some((core, pre)) => (core, Some(pre)),
        None => (text, None),
    };
    let numbers: Vec<&str> = core.split('.').collect();
    numbers.len() == 3
        && numbers.into_iter().all(number)
        && pre.is_none_or(|pre| {
            pre.split('.').all(|identifier| {
                part(identifier) && (!is_number(identifier) || number(identifier))
            })
        })
        && build.is_none_or(|build| build.split('.').all(part))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::first_error;

    #[test]
    fn is_semver_follows_semver_2() {
        for good in ["1.2.3", "0.0.0", "1.2.3-alpha.1", "1.2.3+b.01", "1.2.3-x-y+z"] {
            assert!(is_semver(good), "{good}");
        }
        for bad in ["1.2", "01.2.3", "1.2.3-", "1.2.3-01", "1.2.3+", "v1.2.3", "1.2.3.4"] {
            assert!(!is_semver(bad), "{bad}");
        }
    }

    #[test]
    fn qualified_name_errors_match_upstream() {
        for (name, expected) in [
            ("model", ""),
            ("gpu.example.com/model", ""),
            ("/x", "n: Invalid value: \"\": the domain must not be empty"),
            ("a.b/", "n: Invalid value: \"\": the name must not be empty"),
        ] {
            let mut errors = Errors::default();
            validate_qualified_name(&mut errors, Path::root("n"), name);
            assert_eq!(first_error(&errors.0), expected);
        }
        let mut errors = Errors::default();
        validate_identifier(&mut errors, Path::root("n"), "1a");
        assert_eq!(errors.0.len(), 1);
        validate_fully_qualified_name(&mut errors, Path::root("n"), "model");
        assert_eq!(errors.0.len(), 2);
    }
}
