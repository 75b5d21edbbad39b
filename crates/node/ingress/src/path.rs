//! Resolves the `.` and `..` segments of a request's path.
//!
//! Like nginx, the proxy finds the rule by the resolved path. nginx then forwards the path as it
//! was sent, so `/admin/../public` passes as `/public` and may reach the handler for `/admin`. Here
//! the pod gets the resolved path instead.

use http::Uri;
use http::uri::PathAndQuery;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the path must start with a slash")]
    Relative,
    #[error("the path must not lead above the root")]
    AboveRoot,
    #[error("the path must not contain `.` or `..` next to a backslash, `;` or an encoded slash")]
    Ambiguous,
}

/// The target of a request without its dot segments.
pub struct Resolved {
    pub target: Uri,
    /// Whether the path had a `..` segment.
    pub has_ascended: bool,
}

/// `None` if the path has no dot segments.
pub fn resolve(uri: &Uri) -> Result<Option<Resolved>, Error> {
    let path = uri.path().strip_prefix('/').ok_or(Error::Relative)?;
    if !has_dot_segments(path) {
        return Ok(None);
    }
    let mut segments: Vec<&str> = Vec::new();
    let mut has_ascended = false;
    let mut ends_with_dots = false;
    for segment in path.split('/') {
        let decoded = segment.replace("%2e", ".").replace("%2E", ".");
        ends_with_dots = matches!(decoded.as_str(), "." | "..");
        if decoded == ".." {
            // Repeated slashes count as one, as they do in nginx.
            let parent = segments.iter().rposition(|name| !name.is_empty());
            segments.truncate(parent.ok_or(Error::AboveRoot)?);
            has_ascended = true;
        } else if !ends_with_dots {
            segments.push(segment);
        }
    }
    segments.extend(ends_with_dots.then_some(""));
    let mut target = format!("/{}", segments.join("/"));
    if has_dot_segments(&target) {
        return Err(Error::Ambiguous);
    }
    if let Some(query) = uri.query() {
        target.extend(["?", query]);
    }
    let target = PathAndQuery::try_from(target).map_err(|_| Error::Ambiguous)?;
    Ok(Some(Resolved { target: target.into(), has_ascended }))
}

/// Whether any server might find a `.` or `..` segment in a path. Servers differ in how they split
/// a path, so encoded separators, backslashes and `;` parameters are all taken into account.
pub fn has_dot_segments(path: &str) -> bool {
    let is_dots = |segment: &str| matches!(segment.split(';').next(), Some("." | ".."));
    if !path.contains('%') {
        return path.contains('.') && path.split(['/', '\\']).any(is_dots);
    }
    let path =
        path.to_ascii_lowercase().replace("%2e", ".").replace("%2f", "/").replace("%5c", "/");
    path.split(['/', '\\']).any(is_dots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dot_segments_are_resolved_or_refused() {
        for (target, expected) in [
            ("/a.b/..c/%2ed/...", Ok("/a.b/..c/%2ed/...")),
            ("/repo/./InRelease?x=/../", Ok("/repo/InRelease?x=/../")),
            ("/a/b/../c", Ok("/a/c")),
            ("/a/b//%2E%2e/c", Ok("/a/c")),
            ("/a/b/..", Ok("/a/")),
            ("/a/.", Ok("/a/")),
            ("/a/..", Ok("/")),
            ("/a/../..", Err(Error::AboveRoot)),
            ("//../a", Err(Error::AboveRoot)),
            ("/a/..%2Fb", Err(Error::Ambiguous)),
            ("/a/..;/b", Err(Error::Ambiguous)),
            ("/a/./..%5cb", Err(Error::Ambiguous)),
            ("/a\\..\\b", Err(Error::Ambiguous)),
            ("*", Err(Error::Relative)),
        ] {
            let uri: Uri = target.parse().unwrap();
            let resolved =
                resolve(&uri).map(|it| it.map_or(uri.clone(), |it| it.target).to_string());
            assert_eq!(resolved, expected.map(str::to_owned), "{target}");
        }
    }

    #[test]
    fn mutated_paths_keep_no_dot_segments() {
        let corpus = ["/a/b/../c?x=/../", "/a/./b//%2E%2e/c/.", "/a;p/..%2fb"];
        let tokens = ["/", ".", "/..", "/.", "%2e", "%2F", "%5c", "\\", ";", "?", "%"];
        kontiki_base::fuzz::run(&corpus, &tokens, 10_000, |input| {
            let Ok(uri) = Uri::try_from(input) else {
                return;
            };
            if let Ok(Some(Resolved { target, .. })) = resolve(&uri) {
                assert!(matches!(resolve(&target), Ok(None)), "{target}");
                assert!(target.path().len() <= uri.path().len(), "{target}");
                assert_eq!(target.query(), uri.query());
            }
        });
    }
}
