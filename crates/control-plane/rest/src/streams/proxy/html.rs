//! Rewrites the links in an HTML page while it is forwarded.
//!
//! Only tags are parsed; comments, scripts and styles are copied. Very long tags are copied too, so that a page of any size only
//! needs a small buffer.

use std::io::Write;

use bytes::Bytes;
use flate2::write::{GzDecoder, ZlibDecoder};
use futures::{Stream, StreamExt as _, stream};

use super::links::Links;

/// Longer tags are copied unchanged.
const TAG_BYTES: usize = 64 * 1024;
/// The number of bytes that are processed at once. Decompressed, they may be a thousand times as many.
const STEP_BYTES: usize = 1024;
/// Elements whose content is not HTML.
const RAW: &[&str] = &["script", "style", "textarea", "title"];
/// The attributes that contain links, by element (upstream's `atomsToAttrs`).
const LINKS: &[(&str, &[&str])] = &[
    ("a", &["href"]),
    ("applet", &["codebase"]),
    ("area", &["href"]),
    ("audio", &["src"]),
    ("base", &["href"]),
    ("blockquote", &["cite"]),
    ("body", &["background"]),
    ("button", &["formaction"]),
    ("command", &["icon"]),
    ("del", &["cite"]),
    ("embed", &["src"]),
    ("form", &["action"]),
    ("frame", &["longdesc", "src"]),
    ("head", &["profile"]),
    ("html", &["manifest"]),
    ("iframe", &["longdesc", "src"]),
    ("img", &["longdesc", "src", "usemap"]),
    ("input", &["src", "usemap", "formaction"]),
    ("ins", &["cite"]),
    ("link", &["href"]),
    ("object", &["classid", "codebase", "data", "usemap"]),
    ("q", &["cite"]),
    ("script", &["src"]),
    ("source", &["src"]),
    ("video", &["poster", "src"]),
];

enum Decoder {
    Plain,
    Gzip(GzDecoder<Vec<u8>>),
    Deflate(ZlibDecoder<Vec<u8>>),
}

/// Rewrites one page.
pub struct Rewriter {
    links: Links,
    decoder: Decoder,
    /// The beginning of a tag whose end has not arrived yet.
    waiting: Vec<u8>,
    /// The element whose content is being copied, such as `script`.
    raw: Option<&'static str>,
}

impl Rewriter {
    /// For a page in a content encoding. `None` if the encoding is not supported.
    pub fn new(links: Links, encoding: &str) -> Option<Self> {
        let decoder = match encoding {
            "" | "identity" => Decoder::Plain,
            "gzip" => Decoder::Gzip(GzDecoder::new(Vec::new())),
            "deflate" => Decoder::Deflate(ZlibDecoder::new(Vec::new())),
            _ => return None,
        };
        Some(Self {
            links,
            decoder,
            waiting: Vec::new(),
            raw: None,
        })
    }

    /// The rewritten page.
    pub fn over<E: Into<Box<dyn std::error::Error + Send + Sync>> + Send + 'static>(
        self,
        page: impl Stream<Item = Result<Bytes, E>> + Send + Unpin + 'static,
    ) -> impl Stream<Item = std::io::Result<Bytes>> + Send {
        stream::unfold(Some((self, page, Bytes::new())), |state| async {
            let (mut rewriter, mut page, mut part) = state?;
            if part.is_empty() {
                part = match page.next().await {
                    Some(Ok(part)) => part,
                    Some(Err(error)) => return Some((Err(std::io::Error::other(error)), None)),
                    None => return Some((Ok(rewriter.waiting.into()), None)),
                };
            }
            // Send the result of one step before the next one is decompressed.
            let step = part.split_to(part.len().min(STEP_BYTES));
            match rewriter.take(&step) {
                Ok(out) => Some((Ok(out.into()), Some((rewriter, page, part)))),
                Err(error) => Some((Err(error), None)),
            }
        })
    }

    fn take(&mut self, step: &[u8]) -> std::io::Result<Vec<u8>> {
        match &mut self.decoder {
            Decoder::Plain => self.waiting.extend_from_slice(step),
            Decoder::Gzip(decoder) => {
                unpack(decoder, step)?;
                self.waiting.append(decoder.get_mut());
            }
            Decoder::Deflate(decoder) => {
                unpack(decoder, step)?;
                self.waiting.append(decoder.get_mut());
            }
        }
        let mut out = Vec::with_capacity(step.len());
        self.pass(&mut out);
        Ok(out)
    }

    /// Moves everything except an incomplete tag from `waiting` to `out`.
    fn pass(&mut self, out: &mut Vec<u8>) {
        let all = std::mem::take(&mut self.waiting);
        let mut rest = all.as_slice();
        while !rest.is_empty() {
            let Some(start) = rest.iter().position(|byte| *byte == b'<') else {
                out.extend_from_slice(rest);
                return;
            };
            out.extend_from_slice(&rest[..start]);
            rest = &rest[start..];
            let Some(n_bytes) = self.markup(rest, out) else {
                if rest.len() > TAG_BYTES {
                    out.extend_from_slice(rest);
                } else {
                    self.waiting = rest.to_vec();
                }
                return;
            };
            rest = &rest[n_bytes..];
        }
    }

    /// Processes markup, which begins with `<`, and returns its length. `None` if its end has not arrived yet.
    fn markup(&mut self, rest: &[u8], out: &mut Vec<u8>) -> Option<usize> {
        if let Some(element) = self.raw {
            let n_end = 2 + element.len();
            if rest.len() <= n_end && is_start_of_end(rest, element) {
                return None;
            }
            if rest.len() > n_end && is_start_of_end(&rest[..n_end], element) {
                self.raw = None;
            }
            out.push(b'<');
            return Some(1);
        }
        if !rest.get(1)?.is_ascii_alphabetic() && !b"/!?".contains(&rest[1]) {
            // Only a less-than sign.
            out.push(b'<');
            return Some(1);
        }
        if rest.starts_with(b"<!--") {
            let end = find(rest, b"-->")? + 3;
            out.extend_from_slice(&rest[..end]);
            return Some(end);
        }
        let end = tag_end(rest)? + 1;
        self.tag(&rest[..end], out);
        Some(end)
    }

    fn tag(&mut self, tag: &[u8], out: &mut Vec<u8>) {
        let name_end = tag[1..]
            .iter()
            .position(|byte| !byte.is_ascii_alphanumeric())
            .map_or(tag.len(), |at| at + 1);
        let name = String::from_utf8_lossy(&tag[1..name_end]).to_ascii_lowercase();
        self.raw = RAW.iter().copied().find(|raw| *raw == name);
        let Some((_, attributes)) = LINKS.iter().find(|(element, _)| *element == name) else {
            out.extend_from_slice(tag);
            return;
        };
        let mut copied = 0;
        for (attribute, value) in attribute_values(tag, name_end) {
            if !attributes.contains(&attribute.as_str()) {
                continue;
            }
            let Ok(link) = std::str::from_utf8(&tag[value.clone()]) else {
                continue;
            };
            out.extend_from_slice(&tag[copied..value.start]);
            out.extend_from_slice(self.links.rewrite(link).as_bytes());
            copied = value.end;
        }
        out.extend_from_slice(&tag[copied..]);
    }
}

/// Decompresses a step. Without the flush, the decoder would keep the result until the next one.
fn unpack(decoder: &mut impl Write, step: &[u8]) -> std::io::Result<()> {
    decoder.write_all(step)?;
    decoder.flush()
}

fn is_start_of_end(text: &[u8], element: &str) -> bool {
    let end = format!("</{element}");
    let n_bytes = text.len().min(end.len());
    text[..n_bytes].eq_ignore_ascii_case(&end.as_bytes()[..n_bytes])
}

fn find(text: &[u8], what: &[u8]) -> Option<usize> {
    text.windows(what.len()).position(|window| window == what)
}

/// The position of the `>` that ends a tag, which is not within quotes.
fn tag_end(tag: &[u8]) -> Option<usize> {
    let mut quote = None;
    for (at, byte) in tag.iter().enumerate() {
        match (quote, byte) {
            (None, b'>') => return Some(at),
            (None, b'"' | b'\'') => quote = Some(*byte),
            (Some(open), byte) if open == *byte => quote = None,
            _ => {}
        }
    }
    None
}

/// The attributes of a tag, with the positions of their values.
fn attribute_values(tag: &[u8], mut at: usize) -> Vec<(String, std::ops::Range<usize>)> {
    let mut found = Vec::new();
    let skip = |mut at: usize, what: fn(u8) -> bool| {
        while tag.get(at).is_some_and(|byte| what(*byte)) {
            at += 1;
        }
        at
    };
    let is_space = |byte: u8| byte.is_ascii_whitespace() || byte == b'/';
    let is_name = |byte: u8| !byte.is_ascii_whitespace() && !b"=>/".contains(&byte);
    while at < tag.len() {
        let start = skip(at, is_space);
        let end = skip(start, is_name);
        at = skip(end, |byte| byte.is_ascii_whitespace());
        if tag.get(at) != Some(&b'=') {
            // Skip at least one byte, or the loop would never end.
            at = at.max(start + 1);
            continue;
        }
        at = skip(at + 1, |byte| byte.is_ascii_whitespace());
        let (from, to) = match tag.get(at) {
            Some(quote @ (b'"' | b'\'')) => {
                let from = at + 1;
                let length = tag[from..].iter().position(|byte| byte == quote);
                (from, length.map_or(tag.len(), |length| from + length))
            }
            _ => (
                at,
                skip(at, |byte| !byte.is_ascii_whitespace() && byte != b'>'),
            ),
        };
        let name = String::from_utf8_lossy(&tag[start..end]).to_ascii_lowercase();
        found.push((name, from..to));
        at = (to + 1).min(tag.len());
    }
    found
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use kontiki_apiserver::Target;
    use kontiki_kinds::Kinds;

    use super::*;

    const P: &str = "/api/v1/namespaces/a/pods/web/proxy";

    fn links() -> Links {
        let kinds = Kinds::built_in();
        let kind = kinds.by_path("", "v1", "pods").unwrap();
        let target = Target::object(kind, "a", "web");
        let uri = format!("{P}/").parse().unwrap();
        Links::of(&target, &uri, &HeaderMap::new())
    }

    fn rewritten(page: &[u8], encoding: &str, step: usize) -> String {
        let mut rewriter = Rewriter::new(links(), encoding).unwrap();
        let mut out = Vec::new();
        for part in page.chunks(step) {
            out.extend(rewriter.take(part).unwrap());
        }
        out.extend(rewriter.waiting);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn links_are_rewritten_however_the_page_is_cut() {
        let page = "<!DOCTYPE html><HTML><a HREF=\"/x\">1 < <i>2</a><img alt='/no' src='/y' ><img src=/z>\
            <!-- <a href=\"/c\"> --><script src=\"/s.js\">if (a < b) { s = '<a href=\"/t\">' }</script>\
            <a href='rel'>r</a><a data-href=\"/d\" href=\"/e>f\" disabled>e</a><form action=/g></form></HTML>";
        let expected = format!(
            "<!DOCTYPE html><HTML><a HREF=\"{P}/x\">1 < <i>2</a><img alt='/no' src='{P}/y' ><img src={P}/z>\
            <!-- <a href=\"/c\"> --><script src=\"{P}/s.js\">if (a < b) {{ s = '<a href=\"/t\">' }}</script>\
            <a href='rel'>r</a><a data-href=\"/d\" href=\"{P}/e>f\" disabled>e</a><form action={P}/g></form></HTML>"
        );
        for step in [1, 2, 3, 5, 7, 64, 4096] {
            assert_eq!(rewritten(page.as_bytes(), "", step), expected, "{step}");
        }
        let level = flate2::Compression::fast();
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), level);
        gzip.write_all(page.as_bytes()).unwrap();
        let mut deflate = flate2::write::ZlibEncoder::new(Vec::new(), level);
        deflate.write_all(page.as_bytes()).unwrap();
        for (encoding, packed) in [
            ("gzip", gzip.finish().unwrap()),
            ("deflate", deflate.finish().unwrap()),
        ] {
            for step in [11, 4096] {
                assert_eq!(rewritten(&packed, encoding, step), expected, "{encoding}");
            }
        }
    }

    #[test]
    fn nonsense_passes_and_nothing_is_kept_for_ever() {
        for page in [
            "<",
            "<a",
            "<a href",
            "<a href=",
            "<a href=\"",
            "<<>><= ='>",
            "</script",
            "<!--",
        ] {
            assert_eq!(rewritten(page.as_bytes(), "", 1), page);
        }
        let mut rewriter = Rewriter::new(links(), "").unwrap();
        let endless = vec![b'<'; 1];
        rewriter.take(&endless).unwrap();
        for _ in 0..200 {
            rewriter.take(&[b'x'; 1024]).unwrap();
            assert!(rewriter.waiting.len() <= TAG_BYTES + 1024);
        }
        assert!(Rewriter::new(links(), "br").is_none());
    }
}
