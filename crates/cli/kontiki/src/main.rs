//! Entry point: parses the command line, runs the command, and prints errors on one line.

use std::process::ExitCode;

use clap::Parser as _;

/// For RocksDB's C++ as well. A third of a write's time went into the system's allocator
/// (`docs/decisions/2026-11-25-jemalloc.md`).
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// What a process ends with that SIGPIPE ends.
const BROKEN_PIPE: i32 = 141;

fn main() -> ExitCode {
    end_with_the_reader();
    let cli = kontiki::commands::Cli::parse();
    match cli.run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            kontiki::output::complain(&error);
            ExitCode::FAILURE
        }
    }
}

/// Exits quietly when the reader of the output closes it (`kontiki status | head -n 1`). SIGPIPE itself remains ignored,
/// because it would also end a command whose connection breaks.
fn end_with_the_reader() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let message = panic.payload_as_str().unwrap_or_default();
        if message.starts_with("failed printing to std") && message.contains("Broken pipe") {
            std::process::exit(BROKEN_PIPE);
        }
        report(panic);
    }));
}
