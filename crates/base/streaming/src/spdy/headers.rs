//! Header blocks: length-prefixed names and values, compressed by one zlib stream for the whole
//! connection.

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};

use super::Error;
use super::dictionary::DICTIONARY;

/// The maximum size of a decompressed block. A small frame could contain a much larger one.
const MAX_BLOCK_BYTES: usize = 64 * 1024;
/// The maximum ratio of decompressed to compressed bytes on a connection, beyond one block. Real
/// clients stay below 10.
const MAX_RATIO: u64 = 64;
/// The number of bytes that are decompressed at once.
const STEP_BYTES: usize = 4 * 1024;
/// The maximum number of headers in a block.
const MAX_HEADERS: u32 = 64;

/// Names in lower case, and values. Several values for the same name are separated by NUL.
pub type Headers = Vec<(String, String)>;

pub struct Decoder(Decompress);

impl Default for Decoder {
    fn default() -> Self {
        Self(Decompress::new(true))
    }
}

impl Decoder {
    /// After an error, the zlib stream is unusable and the connection has to be closed.
    pub fn decode(&mut self, block: &[u8]) -> Result<Headers, Error> {
        parse(&self.inflate(block)?)
    }

    fn inflate(&mut self, mut block: &[u8]) -> Result<Vec<u8>, Error> {
        let corrupt = Error::Protocol("failed to decompress a header block");
        let mut plain = Vec::new();
        let mut step = vec![0; STEP_BYTES];
        loop {
            let before = (self.0.total_in(), self.0.total_out());
            let outcome = self.0.decompress(block, &mut step, FlushDecompress::Sync);
            let consumed = (self.0.total_in() - before.0) as usize;
            let produced = (self.0.total_out() - before.1) as usize;
            block = block.get(consumed..).unwrap_or_default();
            plain.extend_from_slice(&step[..produced]);
            if plain.len() > MAX_BLOCK_BYTES {
                return Err(Error::Protocol("headers are too long"));
            }
            if self.0.total_out() > MAX_BLOCK_BYTES as u64 + MAX_RATIO * self.0.total_in() {
                return Err(Error::Protocol("headers expand too much"));
            }
            match outcome {
                Err(error) if error.needs_dictionary().is_some() => {
                    self.0.set_dictionary(&DICTIONARY).map_err(|_| {
                        Error::Protocol("a header block uses an unknown dictionary")
                    })?;
                }
                Err(_) | Ok(Status::StreamEnd) => return Err(corrupt),
                // Complete when all input is consumed and the last step did not fill its buffer.
                Ok(_) if block.is_empty() && produced < step.len() => return Ok(plain),
                Ok(_) if consumed == 0 && produced == 0 => return Err(corrupt),
                Ok(_) => {}
            }
        }
    }
}

fn parse(block: &[u8]) -> Result<Headers, Error> {
    let truncated = || Error::Protocol("a header block is truncated");
    let mut rest = block;
    let n_headers = take_number(&mut rest).ok_or_else(truncated)?;
    if n_headers > MAX_HEADERS {
        return Err(Error::Protocol("too many headers"));
    }
    let mut headers = Headers::new();
    for _ in 0..n_headers {
        let name = take_text(&mut rest).ok_or_else(truncated)?;
        let value = take_text(&mut rest).ok_or_else(truncated)?;
        headers.push((name.to_ascii_lowercase(), value));
    }
    Ok(headers)
}

fn take_number(rest: &mut &[u8]) -> Option<u32> {
    let (number, after) = rest.split_first_chunk::<4>()?;
    *rest = after;
    Some(u32::from_be_bytes(*number))
}

fn take_text(rest: &mut &[u8]) -> Option<String> {
    let n_bytes = take_number(rest)? as usize;
    let (text, after) = rest.split_at_checked(n_bytes)?;
    *rest = after;
    Some(String::from_utf8_lossy(text).into_owned())
}

pub struct Encoder(Compress);

impl Default for Encoder {
    fn default() -> Self {
        let mut compress = Compress::new(Compression::fast(), true);
        // This can only fail after the first use.
        let set = compress.set_dictionary(&DICTIONARY);
        debug_assert!(set.is_ok(), "a new zlib stream accepts a dictionary");
        Self(compress)
    }
}

impl Encoder {
    pub fn encode(&mut self, headers: &[(&str, &str)]) -> Vec<u8> {
        let mut plain = (headers.len() as u32).to_be_bytes().to_vec();
        for text in headers.iter().flat_map(|(name, value)| [name, value]) {
            plain.extend_from_slice(&(text.len() as u32).to_be_bytes());
            plain.extend_from_slice(text.as_bytes());
        }
        // Incompressible text grows by a few bytes. The flush and the header of the zlib stream
        // need some more.
        let mut compressed = Vec::with_capacity(2 * plain.len() + 128);
        let done = self.0.compress_vec(&plain, &mut compressed, FlushCompress::Sync);
        debug_assert!(done.is_ok() && compressed.len() < compressed.capacity());
        compressed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_blocks_round_trip() {
        let mut encoder = Encoder::default();
        let mut decoder = Decoder::default();
        for round in 0..3 {
            let value = round.to_string();
            let block = encoder.encode(&[("streamtype", "data"), ("port", &value)]);
            let headers = decoder.decode(&block).unwrap();
            assert_eq!(headers[0], ("streamtype".into(), "data".into()));
            assert_eq!(headers[1], ("port".into(), value));
        }
        assert_eq!(decoder.decode(&encoder.encode(&[])).unwrap(), []);
    }

    #[test]
    fn excessive_compression_ratio_is_rejected() {
        let mut compress = Compress::new(Compression::best(), true);
        compress.set_dictionary(&DICTIONARY).unwrap();
        let mut encoder = Encoder(compress);
        let mut decoder = Decoder::default();
        let value = "x".repeat(MAX_BLOCK_BYTES - 100);
        let mut decode = || decoder.decode(&encoder.encode(&[("name", &value)]));
        assert!(decode().is_ok());
        let error = decode().unwrap_err();
        assert_eq!(error.to_string(), "protocol error: headers expand too much");
    }

    #[test]
    fn oversized_and_malformed_blocks_are_rejected() {
        let compressed = |plain: &[u8]| {
            let mut compress = Compress::new(Compression::best(), true);
            compress.set_dictionary(&DICTIONARY).unwrap();
            let mut compressed = Vec::with_capacity(plain.len() + 128);
            compress.compress_vec(plain, &mut compressed, FlushCompress::Sync).unwrap();
            compressed
        };
        let bomb = compressed(&vec![0; 8 * 1024 * 1024]);
        assert!(bomb.len() < 16 * 1024, "it fits into a control frame");
        for (reason, block) in [
            ("decompression bomb", bomb),
            ("not zlib", vec![0xFF; 64]),
            ("empty", Vec::new()),
            ("too many headers", compressed(&u32::MAX.to_be_bytes())),
            ("long name", compressed(&[0, 0, 0, 1, 0xFF, 0xFF, 0xFF, 0xFF])),
            ("truncated", compressed(&[0, 0, 0, 1, 0, 0, 0, 1, b'a'])),
        ] {
            assert!(Decoder::default().decode(&block).is_err(), "{reason}");
        }
    }
}
