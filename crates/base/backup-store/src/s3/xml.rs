//! Parses the XML in the responses of S3 servers.
//!
//! Like Amazon's SDKs, the parser ignores namespaces, unknown elements and the order of elements,
//! because these differ between servers. It does check the root element, so that the login page of
//! a proxy is never taken for an empty bucket.

use anyhow::{Context, Result, bail, ensure};
use percent_encoding::percent_decode_str;
use quick_xml::Reader;
use quick_xml::events::Event;
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// How much of a server's error message is reported.
const MESSAGE_CHARS: usize = 500;

/// One page of a listing, in either version of `ListObjects`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Page {
    pub(super) contents: Vec<Object>,
    pub(super) common_prefixes: Vec<CommonPrefix>,
    is_truncated: String,
    next_continuation_token: String,
    next_marker: String,
    encoding_type: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Object {
    pub(super) key: String,
    /// Optional in Amazon's schema. Snapshots are found by their names alone.
    #[serde(default)]
    pub(super) size: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct CommonPrefix {
    #[serde(default)]
    pub(super) prefix: String,
}

/// Where a listing continues.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Cursor {
    Token(String),
    /// The last name, for a server that only knows the first version of `ListObjects`.
    Marker(String),
}

impl Page {
    pub(super) fn parse(body: &[u8]) -> Result<Self> {
        let mut page: Self = parse(body, "ListBucket")?;
        if page.encoding_type == "url" {
            let keys = page.contents.iter_mut().map(|object| &mut object.key);
            let folders = page.common_prefixes.iter_mut().map(|it| &mut it.prefix);
            for name in keys.chain(folders).chain([&mut page.next_marker]) {
                *name =
                    percent_decode_str(&name.replace('+', " ")).decode_utf8_lossy().into_owned();
            }
        }
        Ok(page)
    }

    /// `None` after the last page.
    pub(super) fn next(&self) -> Result<Option<Cursor>> {
        let token = &self.next_continuation_token;
        let marker = &self.next_marker;
        let is_last = match self.is_truncated.trim() {
            "" => token.is_empty() && marker.is_empty(),
            flag => flag == "0" || flag.eq_ignore_ascii_case("false"),
        };
        if is_last {
            return Ok(None);
        }
        if !token.is_empty() {
            return Ok(Some(Cursor::Token(token.clone())));
        }
        let keys = self.contents.iter().map(|object| &object.key);
        let last_name = keys.chain(self.common_prefixes.iter().map(|it| &it.prefix)).max();
        let marker = Some(marker)
            .filter(|it| !it.is_empty())
            .or(last_name)
            .context("the S3 server does not say where its listing continues")?;
        Ok(Some(Cursor::Marker(marker.clone())))
    }
}

/// The id in the response to `CreateMultipartUpload`.
pub(super) fn upload_id(body: &[u8]) -> Result<String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Upload {
        upload_id: String,
    }
    Ok(parse::<Upload>(body, "InitiateMultipartUpload")?.upload_id)
}

/// Checks the response to `CompleteMultipartUpload`, which can fail after its status 200 has been
/// sent.
pub(super) fn check_completed(body: &[u8]) -> Result<()> {
    check_root(&decode(body), "CompleteMultipartUpload")
}

/// The code and message of an error. Its other elements may repeat the signed request.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ErrorDetails {
    pub(super) code: String,
    message: String,
}

impl ErrorDetails {
    /// Empty if the body is not an error of S3.
    pub(super) fn parse(body: &[u8]) -> Self {
        quick_xml::de::from_str(&decode(body)).unwrap_or_default()
    }

    /// The code and the message, each after a colon. Empty ones are omitted.
    pub(super) fn to_suffix(&self) -> String {
        [self.code.trim(), self.message.trim()]
            .into_iter()
            .filter(|part| !part.is_empty())
            .flat_map(|part| ": ".chars().chain(part.chars().take(MESSAGE_CHARS)))
            .collect()
    }
}

fn parse<T: DeserializeOwned>(body: &[u8], root: &str) -> Result<T> {
    let text = decode(body);
    check_root(&text, root)?;
    quick_xml::de::from_str(&text)
        .with_context(|| format!("the S3 server sent an invalid {root}Result"))
}

/// Strips the byte order mark and leading whitespace. Servers send spaces to keep a slow response
/// alive, some even before the XML declaration.
fn decode(body: &[u8]) -> String {
    String::from_utf8_lossy(body).trim_start_matches('\u{feff}').trim_start().to_owned()
}

/// Checks that the root element's name is `expected` plus a suffix: `Result` for Amazon, `Response`
/// or `Output` for some others.
fn check_root(text: &str, expected: &str) -> Result<()> {
    let root = root_name(text).unwrap_or_default();
    if root == "Error" {
        bail!(
            "the S3 server returned an error{}",
            ErrorDetails::parse(text.as_bytes()).to_suffix()
        );
    }
    ensure!(
        root.starts_with(expected),
        "the response is not the {expected}Result of an S3 server. Check the endpoint and the \
         proxy."
    );
    Ok(())
}

fn root_name(text: &str) -> Option<String> {
    let mut reader = Reader::from_str(text);
    loop {
        match reader.read_event().ok()? {
            Event::Start(root) | Event::Empty(root) => {
                return Some(root.local_name().as_ref().to_owned());
            }
            Event::Eof => return None,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_is_read_in_any_namespace_and_order() {
        let elements = "<Contents><Size>7</Size><Owner/><Key>a&amp;b+c</Key></Contents>\n\
            <CommonPrefixes><Prefix>d/</Prefix></CommonPrefixes><IsTruncated>false</IsTruncated>\
            <Contents><Key>e</Key><Size>0</Size></Contents><NextContinuationToken/>";
        let document = |attributes: &str| {
            format!("<ListBucketResult{attributes}>{elements}</ListBucketResult>")
        };
        for text in [
            document(""),
            document(r#" xmlns="http://s3.amazonaws.com/doc/2006-03-01/""#),
            document(" xmlns='http://doc.s3.amazonaws.com/2006-03-01'"),
            document(" xmlns:s3='urn:s3'").replace('<', "<s3:").replace("<s3:/", "</s3:"),
            format!(
                "\u{feff} \r\n<?xml version='1.0' encoding='UTF-8'?>\r\n<!-- c -->{}",
                document("")
            ),
        ] {
            let page = Page::parse(text.as_bytes()).unwrap();
            let objects: Vec<_> = page.contents.iter().map(|it| (&*it.key, it.size)).collect();
            assert_eq!(objects, [("a&b+c", 7), ("e", 0)], "{text}");
            assert_eq!(page.common_prefixes[0].prefix, "d/");
            assert_eq!(page.next().unwrap(), None);
        }
    }

    #[test]
    fn truncated_listing_continues_by_token_or_marker() {
        let next = |elements: &str| {
            let text = format!(
                "<ListBucketResult><IsTruncated>True</IsTruncated>{elements}</ListBucketResult>"
            );
            Page::parse(text.as_bytes()).unwrap().next().ok().flatten()
        };
        let marker = |name: &str| Some(Cursor::Marker(name.into()));
        assert_eq!(
            next("<NextContinuationToken>t+</NextContinuationToken>"),
            Some(Cursor::Token("t+".into()))
        );
        assert_eq!(next("<NextMarker>m</NextMarker>"), marker("m"));
        assert_eq!(
            next("<Contents><Key>a+b%2B</Key></Contents><EncodingType>url</EncodingType>"),
            marker("a b+")
        );
        let stuck =
            Page::parse(b"<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>");
        assert!(stuck.unwrap().next().is_err());
    }

    #[test]
    fn other_documents_are_not_empty_listings() {
        for text in [
            "",
            "{}",
            "<html><body/></html>",
            "<ListAllMyBucketsResult/>",
            "<ListBucketResult><Contents>",
        ] {
            assert!(Page::parse(text.as_bytes()).is_err(), "{text}");
        }
    }

    #[test]
    fn uploads_are_read_without_a_namespace_and_can_fail_late() {
        let created = b"<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>";
        assert_eq!(upload_id(created).unwrap(), "1");
        check_completed(b"  <CompleteMultipartUploadResult/>").unwrap();
        let failed = b"<Error><Code>Slow</Code><Message>a &lt; b</Message><Signature>canary</Signature></Error>";
        let error = check_completed(failed).unwrap_err().to_string();
        assert_eq!(error, "the S3 server returned an error: Slow: a < b");
    }

    #[test]
    fn mutated_documents_are_only_listings_if_they_say_so() {
        let corpus = [
            "<ListBucketResult><IsTruncated>true</IsTruncated><EncodingType>url</EncodingType>\
             <Contents><Key>a+b%2B</Key><Size>7</Size></Contents></ListBucketResult>",
            "<?xml version='1.0'?><Error><Code>Slow</Code><Message>a &lt; b</Message></Error>",
        ];
        let tokens =
            ["<", ">", "</", "/>", "&", "&#0;", "%", "%ff", "<a>", "<a/>", "<!-- c -->", "é"];
        kontiki_base::fuzz::run(&corpus, &tokens, 5000, |input| {
            let suffix = ErrorDetails::parse(input).to_suffix();
            assert!(suffix.chars().count() <= 2 * (MESSAGE_CHARS + 2));
            if let Ok(page) = Page::parse(input) {
                assert!(decode(input).contains("ListBucket"));
                assert_ne!(page.next().ok().flatten(), Some(Cursor::Token(String::new())));
            }
        });
    }
}
