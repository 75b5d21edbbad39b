//! A minimal writer of ustar archives. All files belong to root and have the time zero.

pub const FILE: u8 = b'0';
pub const DIRECTORY: u8 = b'5';
/// The first size that does not fit the header's eleven octal digits.
const OCTAL_SIZE_LIMIT: u64 = 1 << 33;

#[derive(Default)]
pub struct Tar(Vec<u8>);

impl Tar {
    pub fn add(&mut self, path: &str, mode: u32, kind: u8, content: &[u8]) {
        self.0.extend_from_slice(&header(path, mode, kind, content.len() as u64));
        self.0.extend_from_slice(content);
        self.0.resize(self.0.len().next_multiple_of(512), 0);
    }

    pub fn finish(mut self) -> Vec<u8> {
        self.0.resize(self.0.len() + 1024, 0);
        self.0
    }
}

pub fn header(path: &str, mode: u32, kind: u8, size: u64) -> [u8; 512] {
    assert!(path.len() <= 100, "paths of our images are short");
    let mut header = [0u8; 512];
    header[..path.len()].copy_from_slice(path.as_bytes());
    octal(&mut header[100..108], u64::from(mode));
    octal(&mut header[108..116], 0);
    octal(&mut header[116..124], 0);
    if size < OCTAL_SIZE_LIMIT {
        octal(&mut header[124..136], size);
    } else {
        // GNU's extension: the highest bit marks a binary number.
        header[124] = 0x80;
        header[128..136].copy_from_slice(&size.to_be_bytes());
    }
    octal(&mut header[136..148], 0);
    header[148..156].fill(b' ');
    header[156] = kind;
    header[257..265].copy_from_slice(b"ustar\x0000");
    let sum: u64 = header.iter().map(|byte| u64::from(*byte)).sum();
    octal(&mut header[148..155], sum);
    header
}

/// Writes a number in tar's format: octal digits and a NUL.
fn octal(field: &mut [u8], number: u64) {
    let width = field.len() - 1;
    let digits = format!("{number:0width$o}");
    field[..width].copy_from_slice(digits.as_bytes());
    field[width] = 0;
}
