//! prost's codec with small buffers. tonic gives each stream 8 KiB in each direction, which adds up
//! over the sessions of tens of thousands of nodes. The buffers still grow for larger messages.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::{BufferSettings, Codec};
use tonic_prost::{ProstDecoder, ProstEncoder};

/// Initial size of a stream's buffers.
const BUFFER_BYTES: usize = 256;
/// Messages that are ready are sent together up to this size; tonic's default.
const TOGETHER_BYTES: usize = 32 << 10;

/// Encodes `T` and decodes `U`.
#[derive(Default)]
pub struct SmallBuffers<T, U>(PhantomData<(T, U)>);

impl<T, U> Codec for SmallBuffers<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::new(BUFFER_BYTES, TOGETHER_BYTES))
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(BufferSettings::new(BUFFER_BYTES, TOGETHER_BYTES))
    }
}
