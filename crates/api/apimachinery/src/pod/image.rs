//! Parses image references like `distribution/reference`, and derives their default pull policy.

/// Docker Hub, the registry of references that do not name one.
const DEFAULT_REGISTRY: &str = "docker.io";
const MAX_PATH_BYTES: usize = 255;
const MAX_TAG_BYTES: usize = 128;
/// Supported digest algorithms, with their number of hex digits.
const DIGESTS: [(&str, usize); 3] = [("sha256", 64), ("sha384", 96), ("sha512", 128)];

/// The parts of a reference, as they are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reference<'a> {
    /// Host and port.
    pub registry: Option<&'a str>,
    /// The repository's path in the registry.
    pub path: &'a str,
    pub tag: Option<&'a str>,
    pub digest: Option<&'a str>,
}

impl<'a> Reference<'a> {
    /// `None` if the text is not a valid reference.
    pub fn parse(image: &'a str) -> Option<Self> {
        let (name, digest) = match image.split_once('@') {
            Some((name, digest)) => (name, Some(digest)),
            None => (image, None),
        };
        let (registry, rest) = match name.split_once('/') {
            Some((first, rest)) if is_registry(first) => (Some(first), rest),
            _ => (None, name),
        };
        let (path, tag) = match rest.split_once(':') {
            Some((path, tag)) => (path, Some(tag)),
            None => (rest, None),
        };
        let is_valid = registry.is_none_or(is_address)
            && path.len() <= MAX_PATH_BYTES
            && path.split('/').all(is_component)
            && tag.is_none_or(is_tag)
            && digest.is_none_or(is_digest)
            // 64 hex digits are an image id.
            && !is_hex(image, 64);
        is_valid.then_some(Self { registry, path, tag, digest })
    }

    /// The full name of the repository: `nginx` is `docker.io/library/nginx`.
    pub fn repository(&self) -> String {
        let registry = match self.registry {
            None | Some("index.docker.io") => DEFAULT_REGISTRY,
            Some(registry) => registry,
        };
        let is_official = registry == DEFAULT_REGISTRY && !self.path.contains('/');
        let folder = if is_official { "library/" } else { "" };
        format!("{registry}/{folder}{}", self.path)
    }
}

/// `Always` for the tag `latest`, written or implied; `IfNotPresent` for everything else, including
/// invalid references.
pub fn pull_policy(image: &str) -> &'static str {
    let implied = |image: &Reference<'_>| image.digest.is_none().then_some("latest");
    match Reference::parse(image).and_then(|image| image.tag.or(implied(&image))) {
        Some("latest") => "Always",
        _ => "IfNotPresent",
    }
}

/// Whether the part before the first slash is a registry rather than the first component of a path.
fn is_registry(first: &str) -> bool {
    first == "localhost" || first.contains(|c: char| c == '.' || c == ':' || c.is_ascii_uppercase())
}

fn is_address(host: &str) -> bool {
    let (is_valid_host, port) = match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((ip, port)) => {
            let is_ip = |b: u8| b.is_ascii_hexdigit() || b == b':';
            (!ip.is_empty() && ip.bytes().all(is_ip), port)
        }
        None => {
            let (name, port) = host.split_at(host.find(':').unwrap_or(host.len()));
            (name.split('.').all(is_label), port)
        }
    };
    let is_port = |port: &str| !port.is_empty() && port.bytes().all(|b| b.is_ascii_digit());
    is_valid_host && (port.is_empty() || port.strip_prefix(':').is_some_and(is_port))
}

fn is_label(label: &str) -> bool {
    let has_valid_ends = !label.is_empty() && !label.starts_with('-') && !label.ends_with('-');
    has_valid_ends && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
}

/// A path component: lowercase letters and digits, separated by a dot, one or two underscores, or
/// hyphens.
fn is_component(text: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let separates =
        |between: &str| matches!(between, "." | "_" | "__") || between.bytes().all(|b| b == b'-');
    text.starts_with(is_alphanumeric)
        && text.ends_with(is_alphanumeric)
        && text.split(is_alphanumeric).all(separates)
}

fn is_tag(tag: &str) -> bool {
    let is_word = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    let has_valid_start = tag.bytes().next().is_some_and(is_word);
    has_valid_start
        && tag.len() <= MAX_TAG_BYTES
        && tag.bytes().all(|b| is_word(b) || b"-.".contains(&b))
}

fn is_digest(digest: &str) -> bool {
    let (algorithm, hex) = digest.split_once(':').unwrap_or_default();
    DIGESTS.iter().any(|(name, n_digits)| *name == algorithm && is_hex(hex, *n_digits))
}

fn is_hex(text: &str, n_digits: usize) -> bool {
    text.len() == n_digits && text.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repository_names_are_normalized() {
        let digested = format!("docker.io/nginx@sha256:{}", "0".repeat(64));
        for (image, repository) in [
            ("nginx", "docker.io/library/nginx"),
            ("index.docker.io/library/nginx:1", "docker.io/library/nginx"),
            (&digested, "docker.io/library/nginx"),
            ("team/nginx", "docker.io/team/nginx"),
            ("reg.example:5000/a:latest", "reg.example:5000/a"),
            ("reg.example/a/b", "reg.example/a/b"),
        ] {
            let reference = Reference::parse(image).expect(image);
            assert_eq!(reference.repository(), repository, "{image}");
        }
    }

    #[test]
    fn pull_policy_follows_the_tag() {
        let id = "859ab6768a6f26a79bc42b231664111317d095a4f04e4b6fe79ce37b3d199097";
        let digested = format!("nginx@sha256:{id}");
        let latest = format!("nginx:latest@sha256:{id}");
        let long = format!("x:{}", "a".repeat(MAX_TAG_BYTES + 1));
        for image in [
            "nginx",
            "nginx:latest",
            "library/nginx:latest",
            "host:5000/a/nginx",
            "localhost/x:latest",
            "A.b/c",
            "A/c",
            "a_b/c",
            "[::1]:50/x",
            "a__b",
            "a-b--c",
            &latest,
        ] {
            assert_eq!(pull_policy(image), "Always", "{image}");
        }
        for image in [
            "nginx:1.27",
            "nginx:Latest",
            "host:5000/a/nginx:1",
            "x:5000",
            &"a".repeat(MAX_PATH_BYTES + 1),
            &digested,
            // An invalid reference must not be pulled over and over.
            "nginx:latest@sha256:0123",
            "a@b",
            "ko://knative.dev/x",
            " ",
            "",
            "$(X)",
            "Nginx",
            "a/B/c",
            "a.-b/c",
            "-a",
            "$(id)",
            "a;reboot",
            "'a'",
            "a\nb",
            "../a\"",
            "a//b",
            "a___b",
            "a..b",
            "a:b:c",
            "x:",
            id,
            &long,
        ] {
            assert_eq!(pull_policy(image), "IfNotPresent", "{image}");
        }
    }
}
