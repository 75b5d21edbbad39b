//! The fake's commands and attachments: processes that write what they read.

use futures::{FutureExt as _, StreamExt as _};
use tokio_util::io::ReaderStream;

use super::Fake;
use crate::{Error, Output, Resize, Session, Size, Streams};

/// The buffer between the input and the output of a process.
const ECHO_BYTES: usize = 1024;

impl Fake {
    /// A process that writes what it reads, and ends with `code` when its input does. `name` stands
    /// for it in [`Fake::calls`].
    pub(super) fn echo(&self, name: String, code: i32) -> Session {
        let (ours, theirs) = tokio::io::duplex(ECHO_BYTES);
        let (read, keeps_open) = tokio::io::split(theirs);
        let output = ReaderStream::new(read).map(move |read| {
            let _keeps_open = &keeps_open;
            read.map(Output::Stdout).map_err(|error| Error::Refused(error.to_string()))
        });
        let fake = self.clone();
        let resize: Resize = Box::new(move |Size { width, height }| {
            fake.ready(|state| {
                state.calls.push(format!("resize {name} {width}x{height}"));
                Ok(())
            })
        });
        Session {
            streams: Streams { input: Box::new(ours), output: output.boxed() },
            resize,
            exit_code: std::future::ready(Ok(code)).boxed(),
        }
    }
}
