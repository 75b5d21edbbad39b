//! Extracts terminal sizes from a stream of JSON objects, which can be split anywhere.

/// The maximum number of bytes that are buffered for one object.
const MAX_OBJECT_BYTES: usize = 256;

#[derive(Default)]
pub struct ResizeDecoder(Vec<u8>);

impl ResizeDecoder {
    /// Adds a chunk, and returns the last object that it completes. Objects that are too long to be
    /// a size are truncated.
    pub fn push(&mut self, chunk: &[u8]) -> Option<Vec<u8>> {
        let mut last = None;
        for byte in chunk {
            if self.0.len() < MAX_OBJECT_BYTES {
                self.0.push(*byte);
            }
            if *byte == b'}' {
                last = Some(std::mem::take(&mut self.0));
            }
        }
        last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_complete_size_wins_and_the_buffer_is_bounded() {
        let mut resizes = ResizeDecoder::default();
        assert_eq!(resizes.push(b"{\"Width\":1"), None);
        let size = resizes.push(b",\"Height\":2}\n{\"Width\":3,\"Height\":4}\n{");
        assert_eq!(size.as_deref(), Some(&b"\n{\"Width\":3,\"Height\":4}"[..]));
        for _ in 0..100 {
            assert_eq!(resizes.push(&[b'x'; 1024]), None);
        }
        assert!(resizes.0.capacity() <= 2 * MAX_OBJECT_BYTES);
    }
}
