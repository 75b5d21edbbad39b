//! Rewrites the links in an HTML page while it is forwarded.
//!
//! Only tags are parsed; comments, scripts and styles are copied. Very long tags are copied too, so
//! that a page of any size only needs a small buffer.

use std::io::Write;

use bytes::Bytes;
use flate2::write::{GzDecoder, ZlibDecoder};
use futures::{Stream, StreamExt as _, stream};

use super::links::Links;

/// Longer tags are copied unchanged.
const MAX_TAG_BYTES: usize = 64 * 1024;
/// The number of bytes that are processed at once. Decompressed, they may be a thousand times as
/// many.
const STEP_BYTES: usize = 1024;
/// Elements whose content is not HTML.
const RAW_TEXT_ELEMENTS: &[&str] = &["script", "style", "textarea", "title"];
/// The attributes that contain links, by element (upstream's `atomsToAttrs`).
const LINK_ATTRIBUTES: &[(&str, &[&str])] = &[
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

pub struct Rewriter {
    links: Links,
    decoder: Decoder,
    /// The beginning of a tag whose end has not arrived yet.
    pending: Vec<u8>,
    /// The element whose content is being copied, such as `script`.
    raw: Option<&'static str>,
}

impl Rewriter {
    /// Returns `None` if the page's `Content-Encoding` is not supported.
    pub fn new(links: Links, encoding: &str) -> Option<Self> {
        let decoder = match encoding {
            "" | "identity" => Decoder::Plain,
            "gzip" => Decoder::Gzip(GzDecoder::new(Vec::new())),
            "deflate" => Decoder::Deflate(ZlibDecoder::new(Vec::new())),
            _ => return None,
        };
        Some(Self { links, decoder, pending: Vec::new(), raw: None })
    }

    /// Decompresses and rewrites a page as it arrives.
    pub fn rewrite_stream<E: Into<Box<dyn std::error::Error + Send + Sync>> + Send + 'static>(
        self,
        page: impl Stream<Item = Result<Bytes, E>> + Send + Unpin + 'static,
    ) -> impl Stream<Item = std::io::Result<Bytes>> + Send {
        stream::unfold(Some((self, page, Bytes::new())), |state| async {
            let (mut rewriter, mut page, mut chunk) = state?;
            if chunk.is_empty() {
                chunk = match page.next().await {
                    Some(Ok(chunk)) => chunk,
                    Some(Err(error)) => return Some((Err(std::io::Error::other(error)), None)),
                    None => return Some((Ok(rewriter.pending.into()), None)),
                };
            }
            // Send the result of one step before the next one is decompressed.
            let step = chunk.split_to(chunk.len().min(STEP_BYTES));
            match rewriter.push(&step) {
                Ok(out) => Some((Ok(out.into()), Some((rewriter, page, chunk)))),
                Err(error) => Some((Err(error), None)),
            }
        })
    }

    fn push(&mut self, step: &[u8]) -> std::io::Result<Vec<u8>> {
        match &mut self.decoder {
            Decoder::Plain => self.pending.extend_from_slice(step),
            Decoder::Gzip(decoder) => {
                decompress(decoder, step)?;
                self.pending.append(decoder.get_mut());
            }
            Decoder::Deflate(decoder) => {
                decompress(decoder, step)?;
                self.pending.append(decoder.get_mut());
            }
        }
        let mut out = Vec::with_capacity(step.len());
        self.flush_complete(&mut out);
        Ok(out)
    }

    /// Moves everything except an incomplete tag from `pending` to `out`.
    fn flush_complete(&mut self, out: &mut Vec<u8>) {
        let all = std::mem::take(&mut self.pending);
        let mut rest = all.as_slice();
        while !rest.is_empty() {
            let Some(start) = rest.iter().position(|byte| *byte == b'<') else {
                out.extend_from_slice(rest);
                return;
            };
            out.extend_from_slice(&rest[..start]);
            rest = &rest[start..];
            let Some(n_bytes) = self.markup(rest, out) else {
                if rest.len() > MAX_TAG_BYTES {
                    out.extend_from_slice(rest);
                } else {
                    self.pending = rest.to_vec();
                }
                return;
            };
            rest = &rest[n_bytes..];
        }
    }

    /// Processes markup, which begins with `<`, and returns its length. `None` if its end has not
    /// arrived yet.
    fn markup(&mut self, rest: &[u8], out: &mut Vec<u8>) -> Option<usize> {
        if let Some(element) = self.raw {
            let end_tag_len = 2 + element.len();
            if rest.len() <= end_tag_len && is_end_tag_prefix(rest, element) {
                return None;
            }
            if rest.len() > end_tag_len && is_end_tag_prefix(&rest[..end_tag_len], element) {
                self.raw = None;
            }
            out.push(b'<');
            return Some(1);
        }
        if !rest.get(1)?.is_ascii_alphabetic() && !b"/!?".contains(&rest[1]) {
            // A literal less-than sign, not a tag.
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
            .map_or(tag.len(), |pos| pos + 1);
        let name = String::from_utf8_lossy(&tag[1..name_end]).to_ascii_lowercase();
        self.raw = RAW_TEXT_ELEMENTS.iter().copied().find(|raw| *raw == name);
        let Some((_, attributes)) = LINK_ATTRIBUTES.iter().find(|(element, _)| *element == name)
        else {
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

/// Decompresses one step. Without the flush, the decoder would hold back the output until the next
/// one.
fn decompress(decoder: &mut impl Write, step: &[u8]) -> std::io::Result<()> {
    decoder.write_all(step)?;
    decoder.flush()
}

fn is_end_tag_prefix(text: &[u8], element: &str) -> bool {
    let end = format!("</{element}");
    let n_bytes = text.len().min(end.len());
    text[..n_bytes].eq_ignore_ascii_case(&end.as_bytes()[..n_bytes])
}

fn find(text: &[u8], pattern: &[u8]) -> Option<usize> {
    text.windows(pattern.len()).position(|window| window == pattern)
}

/// The position of the `>` that ends a tag, which is not within quotes.
fn tag_end(tag: &[u8]) -> Option<usize> {
    let mut quote = None;
    for (pos, byte) in tag.iter().enumerate() {
        match (quote, byte) {
            (None, b'>') => return Some(pos),
            (None, b'"' | b'\'') => quote = Some(*byte),
            (Some(open), byte) if open == *byte => quote = None,
            _ => {}
        }
    }
    None
}

/// The attributes of a tag, with the positions of their values.
fn attribute_values(tag: &[u8], mut pos: usize) -> Vec<(String, std::ops::Range<usize>)> {
    let mut found = Vec::new();
    let skip = |mut pos: usize, pattern: fn(u8) -> bool| {
        while tag.get(pos).is_some_and(|byte| pattern(*byte)) {
            pos += 1;
        }
        pos
    };
    let is_space = |byte: u8| byte.is_ascii_whitespace() || byte == b'/';
    let is_name = |byte: u8| !byte.is_ascii_whitespace() && !b"=>/".contains(&byte);
    while pos < tag.len() {
        let start = skip(pos, is_space);
        let end = skip(start, is_name);
        pos = skip(end, |byte| byte.is_ascii_whitespace());
        if tag.get(pos) != Some(&b'=') {
            // Skip at least one byte, or the loop would never end.
            pos = pos.max(start + 1);
            continue;
        }
        pos = skip(pos + 1, |byte| byte.is_ascii_whitespace());
        let (from, to) = match tag.get(pos) {
            Some(quote @ (b'"' | b'\'')) => {
                let from = pos + 1;
                let length = tag[from..].iter().position(|byte| byte == quote);
                (from, length.map_or(tag.len(), |length| from + length))
            }
            _ => (pos, skip(pos, |byte| !byte.is_ascii_whitespace() && byte != b'>')),
        };
        let name = String::from_utf8_lossy(&tag[start..end]).to_ascii_lowercase();
        found.push((name, from..to));
        pos = (to + 1).min(tag.len());
    }
    found
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use kontiki_apiserver::Target;
    use kontiki_kinds::Kinds;

    use super::*;

    const PREFIX: &str = "/api/v1/namespaces/a/pods/web/proxy";

    fn links() -> Links {
        let kinds = Kinds::built_in();
        let kind = kinds.by_path("", "v1", "pods").unwrap();
        let target = Target::object(kind, "a", "web");
        let uri = format!("{PREFIX}/").parse().unwrap();
        Links::new(&target, &uri, &HeaderMap::new())
    }

    fn rewritten(page: &[u8], encoding: &str, step: usize) -> String {
        let mut rewriter = Rewriter::new(links(), encoding).unwrap();
        let mut out = Vec::new();
        for chunk in page.chunks(step) {
            out.extend(rewriter.push(chunk).unwrap());
        }
        out.extend(rewriter.pending);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn links_are_rewritten_across_chunk_boundaries() {
        let page = "<!DOCTYPE html><HTML><a HREF=\"/x\">1 < <i>2</a><img alt='/no' src='/y' ><img src=/z>\
            <!-- <a href=\"/c\"> --><script src=\"/s.js\">if (a < b) { s = '<a href=\"/t\">' }</script>\
            <a href='rel'>r</a><a data-href=\"/d\" href=\"/e>f\" disabled>e</a><form action=/g></form></HTML>";
        let expected = format!(
            "<!DOCTYPE html><HTML><a HREF=\"{PREFIX}/x\">1 < <i>2</a><img alt='/no' src='{PREFIX}/y' ><img src={PREFIX}/z>\
            <!-- <a href=\"/c\"> --><script src=\"{PREFIX}/s.js\">if (a < b) {{ s = '<a href=\"/t\">' }}</script>\
            <a href='rel'>r</a><a data-href=\"/d\" href=\"{PREFIX}/e>f\" disabled>e</a><form action={PREFIX}/g></form></HTML>"
        );
        for step in [1, 2, 3, 5, 7, 64, 4096] {
            assert_eq!(rewritten(page.as_bytes(), "", step), expected, "{step}");
        }
        let level = flate2::Compression::fast();
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), level);
        gzip.write_all(page.as_bytes()).unwrap();
        let mut deflate = flate2::write::ZlibEncoder::new(Vec::new(), level);
        deflate.write_all(page.as_bytes()).unwrap();
        for (encoding, compressed) in
            [("gzip", gzip.finish().unwrap()), ("deflate", deflate.finish().unwrap())]
        {
            for step in [11, 4096] {
                let actual = rewritten(&compressed, encoding, step);
                assert_eq!(actual, expected, "{encoding}");
            }
        }
    }

    #[test]
    fn malformed_html_passes_through_with_bounded_buffering() {
        for page in
            ["<", "<a", "<a href", "<a href=", "<a href=\"", "<<>><= ='>", "</script", "<!--"]
        {
            assert_eq!(rewritten(page.as_bytes(), "", 1), page);
        }
        let mut rewriter = Rewriter::new(links(), "").unwrap();
        rewriter.push(b"<").unwrap();
        for _ in 0..200 {
            rewriter.push(&[b'x'; 1024]).unwrap();
            assert!(rewriter.pending.len() <= MAX_TAG_BYTES + 1024);
        }
        assert!(Rewriter::new(links(), "br").is_none());
    }
}
