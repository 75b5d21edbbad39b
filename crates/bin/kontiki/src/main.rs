//! Entry point: parses the command line, runs the command, and prints errors on one line.

use std::process::ExitCode;

use kontiki_client::config::MALFORMED_TOKEN_PANIC;

/// Also serves RocksDB's C++ code. With the system allocator, allocation takes a third of a write's
/// CPU time (`docs/design/dependencies.md`). Its settings are in `malloc_conf.c`.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The exit code that a shell reports for SIGPIPE.
const BROKEN_PIPE: i32 = 141;

fn main() -> ExitCode {
    set_panic_hook();
    let cli = kontiki::commands::Cli::from_command_line();
    match cli.run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            kontiki_io::output::print_error(&error);
            ExitCode::FAILURE
        }
    }
}

/// Exits quietly when the reader of the output closes it (`kontiki status | head -n 1`). SIGPIPE
/// itself remains ignored, because it would also end a command whose connection breaks. Also hides
/// a panic that the client reports as an error.
fn set_panic_hook() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let message = panic.payload_as_str().unwrap_or_default();
        if message.starts_with("failed printing to std") && message.contains("Broken pipe") {
            std::process::exit(BROKEN_PIPE);
        }
        if !message.starts_with(MALFORMED_TOKEN_PANIC) {
            report(panic);
        }
    }));
}
