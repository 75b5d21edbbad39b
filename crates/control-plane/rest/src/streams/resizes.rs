//! Extracts the sizes of a terminal from a stream of JSON objects, which can be split anywhere.

/// Bytes of an incomplete object that are kept.
const OBJECT_BYTES: usize = 256;

/// Collects the parts of an object.
#[derive(Default)]
pub struct Resizes(Vec<u8>);

impl Resizes {
    /// Adds a part. Returns the last complete object, if there is one. Objects that are too long to be a size are cut off.
    pub fn take(&mut self, piece: &[u8]) -> Option<Vec<u8>> {
        let mut last = None;
        for byte in piece {
            if self.0.len() < OBJECT_BYTES {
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
    fn the_last_whole_object_counts_and_nothing_grows() {
        let mut resizes = Resizes::default();
        assert_eq!(resizes.take(b"{\"Width\":1"), None);
        let whole = resizes.take(b",\"Height\":2}\n{\"Width\":3,\"Height\":4}\n{");
        assert_eq!(whole.as_deref(), Some(&b"\n{\"Width\":3,\"Height\":4}"[..]));
        for _ in 0..100 {
            assert_eq!(resizes.take(&[b'x'; 1024]), None);
        }
        assert!(resizes.0.capacity() <= 2 * OBJECT_BYTES);
    }
}
