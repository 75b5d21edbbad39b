//! Protobuf's wire format: keys, varints, length-delimited fields. It is independent of the
//! messages.
//!
//! Errors use the wording of Go's generated decoders. Groups, which Kubernetes never writes, are
//! rejected.

use super::Error;

const MAX_NUMBER: u64 = (1 << 29) - 1;
const MAX_VARINT: usize = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Raw<'a> {
    Varint(u64),
    Fixed64(u64),
    Bytes(&'a [u8]),
    Fixed32(u32),
}

impl<'a> Raw<'a> {
    fn wire_type(self) -> u8 {
        match self {
            Self::Varint(_) => 0,
            Self::Fixed64(_) => 1,
            Self::Bytes(_) => 2,
            Self::Fixed32(_) => 5,
        }
    }

    fn wrong_type(self, field: &str) -> Error {
        Error::new(format!("proto: wrong wireType = {} for field {field}", self.wire_type()))
    }

    pub fn bytes(self, field: &str) -> Result<&'a [u8], Error> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            other => Err(other.wrong_type(field)),
        }
    }

    /// A string. Invalid UTF-8 is replaced, as in upstream's JSON.
    pub fn text(self, field: &str) -> Result<String, Error> {
        let bytes = self.bytes(field)?;
        // The strict conversion is several times faster than the lossy one.
        Ok(match str::from_utf8(bytes) {
            Ok(text) => text.to_owned(),
            Err(_) => String::from_utf8_lossy(bytes).into_owned(),
        })
    }

    /// An integer or a boolean.
    pub fn varint(self, field: &str) -> Result<u64, Error> {
        match self {
            Self::Varint(value) => Ok(value),
            other => Err(other.wrong_type(field)),
        }
    }

    pub fn double(self, field: &str) -> Result<f64, Error> {
        match self {
            Self::Fixed64(bits) => Ok(f64::from_bits(bits)),
            other => Err(other.wrong_type(field)),
        }
    }
}

pub(super) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// The next field's number and content.
    pub fn next(&mut self) -> Result<Option<(u32, Raw<'a>)>, Error> {
        if self.is_empty() {
            return Ok(None);
        }
        let key = self.varint()?;
        let number = key >> 3;
        let wire_type = key & 7;
        if number == 0 || number > MAX_NUMBER {
            return Err(Error::new(format!("proto: illegal tag {number} (wire type {key})")));
        }
        let raw = match wire_type {
            0 => Raw::Varint(self.varint()?),
            1 => Raw::Fixed64(u64::from_le_bytes(self.fixed()?)),
            2 => Raw::Bytes(self.part()?),
            5 => Raw::Fixed32(u32::from_le_bytes(self.fixed()?)),
            other => return Err(Error::new(format!("proto: illegal wireType {other}"))),
        };
        // The cast is safe, because `number` is at most `MAX_NUMBER`.
        Ok(Some((number as u32, raw)))
    }

    /// Reads a varint without a key, as in packed lists.
    pub fn varint(&mut self) -> Result<u64, Error> {
        let mut value = 0;
        for idx in 0..MAX_VARINT {
            let Some((byte, rest)) = self.rest.split_first() else {
                return Err(unexpected_end());
            };
            self.rest = rest;
            value |= u64::from(byte & 0x7f) << (7 * idx);
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(Error::new("proto: integer overflow"))
    }

    /// Eight or four bytes.
    pub fn fixed<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (fixed, rest) = self.rest.split_first_chunk().ok_or_else(unexpected_end)?;
        self.rest = rest;
        Ok(*fixed)
    }

    fn part(&mut self) -> Result<&'a [u8], Error> {
        let length = usize::try_from(self.varint()?).map_err(|_| unexpected_end())?;
        let (part, rest) = self.rest.split_at_checked(length).ok_or_else(unexpected_end)?;
        self.rest = rest;
        Ok(part)
    }
}

fn unexpected_end() -> Error {
    Error::new("unexpected EOF")
}

/// Appends fields to a message.
pub(super) trait Writer {
    /// An integer or a boolean.
    fn varint(&mut self, number: u32, value: u64);
    fn double(&mut self, number: u32, value: f64);
    fn bytes(&mut self, number: u32, bytes: &[u8]);
    /// Writes the key and the length of a length-delimited field.
    fn delimiter(&mut self, number: u32, length: usize);
    /// Appends a length-delimited field whose content `write` produces. Appends nothing if `write`
    /// fails.
    fn try_delimited<E>(
        &mut self,
        number: u32,
        write: impl FnOnce(&mut Self) -> Result<(), E>,
    ) -> Result<(), E>;

    /// Like `try_delimited`, for a `write` that cannot fail.
    fn delimited(&mut self, number: u32, write: impl FnOnce(&mut Self)) {
        let Ok(()) = self.try_delimited(number, |out| {
            write(out);
            Ok::<_, std::convert::Infallible>(())
        });
    }
}

impl Writer for Vec<u8> {
    #[inline]
    fn varint(&mut self, number: u32, value: u64) {
        push_varint(self, u64::from(number) << 3);
        push_varint(self, value);
    }

    fn double(&mut self, number: u32, value: f64) {
        push_varint(self, u64::from(number) << 3 | 1);
        self.extend_from_slice(&value.to_le_bytes());
    }

    #[inline]
    fn bytes(&mut self, number: u32, bytes: &[u8]) {
        self.delimiter(number, bytes.len());
        self.extend_from_slice(bytes);
    }

    #[inline]
    fn delimiter(&mut self, number: u32, length: usize) {
        push_varint(self, u64::from(number) << 3 | 2);
        push_varint(self, length as u64);
    }

    fn try_delimited<E>(
        &mut self,
        number: u32,
        write: impl FnOnce(&mut Self) -> Result<(), E>,
    ) -> Result<(), E> {
        let before = self.len();
        push_varint(self, u64::from(number) << 3 | 2);
        // Most fields are short, so one byte is reserved for the length. A longer field is moved
        // afterwards.
        let start = self.len();
        self.push(0);
        if let Err(error) = write(self) {
            self.truncate(before);
            return Err(error);
        }
        let length = self.len() - start - 1;
        if length < 0x80 {
            self[start] = length as u8;
        } else {
            widen_length(self, start);
        }
        Ok(())
    }
}

/// Replaces the byte at `start` with the length of all that follows it.
fn widen_length(out: &mut Vec<u8>, start: usize) {
    let end = out.len();
    push_varint(out, (end - start - 1) as u64);
    let mut buffer = [0; MAX_VARINT];
    let varint = &mut buffer[..out.len() - end];
    varint.copy_from_slice(&out[end..]);
    out.copy_within(start + 1..end, start + varint.len());
    out[start..start + varint.len()].copy_from_slice(varint);
    out.pop();
}

#[inline]
fn push_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
