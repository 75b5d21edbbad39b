//! Types for the streams of processes in containers.

use std::fmt;

use bytes::Bytes;
use futures::stream::BoxStream;
use tokio::io::AsyncWrite;

use crate::Result;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExecSpec {
    pub argv: Vec<String>,
    pub stdin: bool,
    pub stdout: bool,
    /// Whether standard error is wanted; with a terminal it comes as standard output.
    pub stderr: bool,
    pub tty: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AttachSpec {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    /// Whether the container has a terminal: its output is then one stream.
    pub tty: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Size {
    pub width: u16,
    pub height: u16,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Of standard output, or of the terminal.
    Stdout(Bytes),
    Stderr(Bytes),
}

/// The standard input of a process: shutting it down closes it.
pub type Input = Box<dyn AsyncWrite + Send + Unpin>;

pub struct Streams {
    pub input: Input,
    pub output: BoxStream<'static, Result<Output>>,
}

impl fmt::Debug for Streams {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Streams")
    }
}
