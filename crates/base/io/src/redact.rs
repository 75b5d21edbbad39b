//! Finds credentials in free text by their shape or by the name in front of them, and removes them.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use regex::{Captures, Regex};

/// Patterns, each with its replacement.
struct Rules(Vec<(Regex, &'static str)>);

impl Rules {
    fn new(rules: &[(&str, &'static str)]) -> Self {
        Self(rules.iter().map(|(it, by)| (regex(it), *by)).collect())
    }

    fn apply(&self, text: &str) -> String {
        let replace = |text: String, (pattern, by): &(Regex, &str)| {
            pattern.replace_all(&text, *by).into_owned()
        };
        self.0.iter().fold(text.to_owned(), replace)
    }
}

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the tests compile all patterns")
}

/// Shapes that only credentials have.
static CREDENTIALS: LazyLock<Rules> = LazyLock::new(|| {
    Rules::new(&[
        (
            r"(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(-----END [A-Z ]*PRIVATE KEY-----|\z)",
            "(a private key)",
        ),
        (r"AGE-SECRET-KEY-[A-Z0-9-]+", "(a private key)"),
        // A join token keeps its version, digest and id.
        (r"\b(K1\.[0-9a-f]{64}\.[0-9a-f]{6})\.[0-9a-f]+", "$1.(secret)"),
        (r"\beyJ[\w-]+\.[\w-]+\.[\w-]*", "(a token)"),
        (r"(://[^\s/:@]*):[^\s/@]+@", "$1:(removed)@"),
    ])
});

/// Values whose name suggests a credential.
static NAMED: LazyLock<Rules> = LazyLock::new(|| {
    const NAME: &str = r"(?:password|passwd|passphrase|secret|token|authorization|signature|(?:api|access|secret|private)[_-]?key|key-data)";
    const VALUE: &str = r#"(?:(?:bearer|basic)\s+)?(?:"(?:[^"\\\n]|\\.)*"|'[^'\n]*'|[^\s,}]+)"#;
    Rules::new(&[
        // YAML's block scalars and TOML's multi-line strings.
        (&format!(r"(?i)({NAME}\s*:\s*)[|>][+-]?\r?(?:\n[ \t]+[^\n]*)+"), "$1(removed)"),
        (&format!(r#"(?is)({NAME}\s*=\s*)(?:""".*?"""|'''.*?''')"#), "$1(removed)"),
        (&format!(r#"(?i)({NAME}["']?\s*[:=]\s*){VALUE}"#), "$1(removed)"),
        (&format!(r"(?i)(--[\w-]*{NAME}[ \t]+){VALUE}"), "$1(removed)"),
    ])
});

/// Lines of files in which a credential has no name.
static LINES: LazyLock<Rules> = LazyLock::new(|| {
    Rules::new(&[
        // The first column of a token file, also in a line that is commented out.
        (
            r#"(?m)^([ \t]*#*[ \t]*)(?:"(?:[^"\n]|"")*"|[^\s,#{\[]+)([ \t]*,[ \t]*\S)"#,
            "$1(removed)$2",
        ),
        // A key of the keyring for encryption at rest.
        (r"(?m)^(key [0-9a-f]+ )[0-9a-f]+", "$1(removed)"),
        // A word alone on its line: a file with one token, or the rest of a key whose first line is
        // missing.
        (r"(?m)^([ \t]*)[^\s\[\]{}()]{7,}[^\s\[\]{}():,](\r?)$", "$1(removed)$2"),
    ])
});

/// PEM in base64, as kubeconfigs hold it. The prefix encodes `-----BEGIN`.
static ENCODED_PEM: LazyLock<Regex> = LazyLock::new(|| regex(r"LS0tLS1CRUdJT[A-Za-z0-9+/]+=*"));
/// The line that makes a manifest a Secret.
static SECRET_KIND: LazyLock<Regex> =
    LazyLock::new(|| regex(r#"\bkind[\\"']*\s*:\s*[\\"']*Secret(List)?\b"#));
/// A line of a log, which is complete in itself: a JSON object, or text after a date.
static LOG_LINE: LazyLock<Regex> = LazyLock::new(|| regex(r#"^(\{".*\}\s*$|\d{4}-\d\d-\d\d)"#));

/// Removes what can only be a key or a token. Prose stays as it is, so this suits error messages.
pub fn credentials(text: &str) -> String {
    let text = ENCODED_PEM.replace_all(text, |found: &Captures<'_>| {
        let pem = STANDARD.decode(&found[0]).ok();
        let is_public = pem.is_some_and(|pem| !String::from_utf8_lossy(&pem).contains("PRIVATE"));
        if is_public { found[0].to_owned() } else { "(a private key)".to_owned() }
    });
    CREDENTIALS.apply(&text)
}

/// Like [`credentials`], and also removes values whose name suggests a credential.
pub fn text(text: &str) -> String {
    NAMED.apply(&credentials(text))
}

/// Redacts a file of unknown format. Returns `None` for the manifest of a Secret, in which any line
/// may be confidential.
pub fn file(content: &str) -> Option<String> {
    let mut kept = String::new();
    for line in content.trim_start_matches('\u{feff}').split_inclusive('\n') {
        if !SECRET_KIND.is_match(line) {
            kept.push_str(line);
        } else if LOG_LINE.is_match(line) {
            kept.push_str("(a line with a Secret)\n");
        } else {
            return None;
        }
    }
    Some(LINES.apply(&text(&kept)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_removed_from_files_of_every_format() {
        let digest = "ab".repeat(32);
        let key = STANDARD.encode("-----BEGIN PRIVATE KEY-----\ncafecafe\n");
        for content in [
            "-----BEGIN EC PRIVATE KEY-----\ncafecafe\n-----END EC PRIVATE KEY-----",
            // The size limit of a log may cut off either end.
            "-----BEGIN PRIVATE KEY-----\ncafecafe",
            "MIGHcafecafe\n-----END PRIVATE KEY-----",
            &format!("token K1.{digest}.abcdef.cafecafe"),
            &format!("    client-key-data: {key}\n"),
            &format!("tls.key: {key}\n"),
            "Authorization: Bearer cafecafe",
            "Authorization: Basic cafecafe",
            "token = \"with spaces cafecafe\"",
            "token = \"\"\"\nsome cafecafe\"\"\"",
            "password: |\n  some cafecafe\n",
            r#"{"password": "a\"cafecafe"}"#,
            "DB_PASSWORD=cafecafe",
            "aws_secret_access_key = cafecafe",
            "\"a, b cafecafe\",ann,1",
            "ExecStart=kontiki agent --token cafecafe",
            "sent eyJhbGciOiJFUzI1NiJ9.cafecafe.sig to",
            "\u{feff}cafecafe,anna,1,\"dev\"\r\n# cafecafe, ben, 2\r\n\"cafecafe\",cy,3",
            "cafecafe\r\n",
            "# public key: age1x\nAGE-SECRET-KEY-1CAFECAFE\n",
            "kontiki-keyring 1\nkey ef91 cafecafe 1795606678425\n",
            "proxy at https://anna:cafecafe@proxy.example/",
            r#"{"verb":"create","requestObject":{"kind":"Secret","data":{"a":"cafecafe"}}}"#,
        ] {
            let left = file(content).unwrap();
            let leaks = left.to_lowercase().contains("cafecafe") || left.contains(&key);
            assert!(!leaks, "{left}");
        }
        assert_eq!(file("data:\n  a: cafecafe\nkind: Secret\n"), None);
    }

    #[test]
    fn other_text_is_kept() {
        let certificate = STANDARD.encode("-----BEGIN CERTIFICATE-----\nabc\n");
        for content in [
            "listen = \"0.0.0.0:6443\"\n[backup.s3]\nhosts = [\n  \"a.example\",\n]\n",
            "2026-01-01T00:00:00Z  INFO node-1 ready, in 3 s, at last",
            "token-auth-file = \"/etc/kontiki/tokens.csv\"",
            &format!("clusters:\n  certificate-authority-data: {certificate}\n"),
        ] {
            assert_eq!(file(content).unwrap(), content);
        }
        let message = "joining needs a token: --token-file";
        assert_eq!(credentials(message), message);
    }
}
