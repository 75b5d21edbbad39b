//! The sample server that walkthroughs and tests deploy. It responds with its pod's name, and
//! drains connections on SIGTERM.
//!
//! It must stay a single file that only uses the standard library, because the build script of
//! `kontiki-runtime` compiles it with plain rustc into a static binary for the `kontiki-sample`
//! images. It is not a general-purpose web server.
//!
//! - Without arguments, it serves `GET /` (`{"pod":...,"version":...}`) and `GET /healthz` on
//!   `$PORT` (default 8080). `GET /stream` repeats the first page until the server stops.
//! - `--once [WORDS...]` prints one line and exits with 0, for Jobs.
//! - `--exit CODE [SECONDS]` exits with a code after a delay, for restart tests.
//! - `--line MIB` prints one line of that many MiB and exits with 1, for tests of huge log lines.
//! - `--echo` copies stdin to stdout, for stream tests.
//! - `--get HOST:PORT[/PATH]` fetches a page and prints its body, to test connectivity from inside
//!   a pod.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

/// Maximum number of concurrent connections. Further ones wait in the listener's backlog.
const MAX_CONNECTIONS: usize = 64;
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long connections are still accepted after SIGTERM, so that every proxy can remove the
/// endpoint first.
const DRAIN_DELAY: Duration = Duration::from_millis(1500);
const STREAM_INTERVAL: Duration = Duration::from_millis(50);
const MAX_HEADER_BYTES: u64 = 16 * 1024;

static STOPPING: AtomicBool = AtomicBool::new(false);

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.first().map(String::as_str) {
        Some("--once") => println!("{} says: {}", pod_name(), arguments[1..].join(" ")),
        Some("--exit") => {
            std::thread::sleep(Duration::from_secs(number(arguments.get(2))));
            std::process::exit(number(arguments.get(1)) as i32);
        }
        Some("--line") => {
            let part = [b'x'; 1 << 20];
            let mut output = std::io::stdout().lock();
            // Write errors only mean that the reader has closed the pipe.
            let _ = (0..number(arguments.get(1))).try_for_each(|_| output.write_all(&part));
            let _ = output.write_all(b" the end\n");
            std::process::exit(1);
        }
        Some("--echo") => {
            let copied = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::stdout().lock());
            std::process::exit(i32::from(copied.is_err()));
        }
        Some("--get") => std::process::exit(fetch(arguments.get(1).map_or("", String::as_str))),
        _ => serve(),
    }
}

fn number(text: Option<&String>) -> u64 {
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn serve() {
    let port = std::env::var("PORT").unwrap_or_else(|_| "8080".into());
    let listener = match TcpListener::bind(format!("0.0.0.0:{port}")) {
        Ok(listener) => listener,
        Err(error) => {
            eprintln!("cannot listen on port {port}: {error}");
            std::process::exit(1);
        }
    };
    let page: Arc<str> = format!(
        "{{\"pod\":{:?},\"version\":{:?}}}\n",
        pod_name(),
        std::env::var("VERSION").unwrap_or_else(|_| "unknown".into())
    )
    .into();
    println!("listening on port {port}");
    let n_connections = Arc::new(AtomicUsize::new(0));
    termination::on_sigterm({
        let n_connections = Arc::clone(&n_connections);
        move || {
            println!("SIGTERM: draining");
            STOPPING.store(true, Ordering::SeqCst);
            std::thread::sleep(DRAIN_DELAY);
            while n_connections.load(Ordering::SeqCst) > 0 {
                std::thread::sleep(Duration::from_millis(10));
            }
            println!("done");
            std::process::exit(0);
        }
    });
    for stream in listener.incoming() {
        let Ok(stream) = stream else { continue };
        while n_connections.load(Ordering::SeqCst) >= MAX_CONNECTIONS {
            std::thread::sleep(Duration::from_millis(1));
        }
        n_connections.fetch_add(1, Ordering::SeqCst);
        let page = Arc::clone(&page);
        let n_connections = Arc::clone(&n_connections);
        std::thread::spawn(move || {
            // An error only means that the client has disconnected.
            let _ = serve_connection(&stream, &page);
            n_connections.fetch_sub(1, Ordering::SeqCst);
        });
    }
}

/// Serves the requests of one connection until either side closes it.
fn serve_connection(stream: &TcpStream, page: &str) -> std::io::Result<()> {
    stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
    stream.set_nodelay(true)?;
    let mut reader = BufReader::new(stream);
    loop {
        let mut head = String::new();
        let mut limited = (&mut reader).take(MAX_HEADER_BYTES);
        while !head.ends_with("\r\n\r\n") {
            if limited.read_line(&mut head)? == 0 {
                return Ok(());
            }
        }
        let path = head.split(' ').nth(1).unwrap_or("/");
        let (status, body) = match path {
            // The Ingress of `kontiki install --sample` has the second path.
            "/" | "/sample" => ("200 OK", page),
            "/stream" => return repeat_page(stream, page),
            "/healthz" => ("200 OK", "ok\n"),
            _ => ("404 Not Found", "not found\n"),
        };
        let close = wants_close(&head.to_ascii_lowercase()) || STOPPING.load(Ordering::SeqCst);
        let connection = if close { "close" } else { "keep-alive" };
        let response = format!(
            "HTTP/1.1 {status}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\
             connection: {connection}\r\n\r\n{body}",
            body.len()
        );
        (&mut &*stream).write_all(response.as_bytes())?;
        if close {
            return Ok(());
        }
    }
}

/// Sends the page again and again, as the chunks of one response.
fn repeat_page(mut stream: &TcpStream, page: &str) -> std::io::Result<()> {
    // A client that does not read must not hold up the exit.
    stream.set_write_timeout(Some(IDLE_TIMEOUT))?;
    stream.write_all(
        b"HTTP/1.1 200 OK\r\ncontent-type: application/x-ndjson\r\n\
          transfer-encoding: chunked\r\nconnection: close\r\n\r\n",
    )?;
    let chunk = format!("{:x}\r\n{page}\r\n", page.len());
    while !STOPPING.load(Ordering::SeqCst) {
        stream.write_all(chunk.as_bytes())?;
        std::thread::sleep(STREAM_INTERVAL);
    }
    stream.write_all(b"0\r\n\r\n")
}

/// Whether the client expects the connection to close after the response. That is the default in
/// HTTP/1.0.
fn wants_close(head: &str) -> bool {
    let is_http_1_0 = head.lines().next().is_some_and(|line| line.ends_with("http/1.0"));
    head.contains("connection: close") || (is_http_1_0 && !head.contains("connection: keep-alive"))
}

/// Prints a page's body, and returns the exit code: 0 for status 200, and otherwise 1.
fn fetch(target: &str) -> i32 {
    let (address, path) = target.split_once('/').unwrap_or((target, ""));
    let page = || -> std::io::Result<String> {
        let parsed = address.parse().map_err(std::io::Error::other)?;
        let mut stream = TcpStream::connect_timeout(&parsed, IDLE_TIMEOUT)?;
        stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
        write!(stream, "GET /{path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    };
    match page() {
        Ok(response) => {
            print!("{}", response.split_once("\r\n\r\n").map_or("", |(_, body)| body));
            i32::from(!response.starts_with("HTTP/1.1 200"))
        }
        Err(error) => {
            eprintln!("{address}: {error}");
            1
        }
    }
}

fn pod_name() -> String {
    std::env::var("POD_NAME").or_else(|_| std::env::var("HOSTNAME")).unwrap_or_else(|_| {
        std::fs::read_to_string("/etc/hostname").map_or("unknown".into(), |name| name.trim().into())
    })
}

/// Handles SIGTERM without a signal crate. This is the only code that calls C functions.
#[allow(unsafe_code)]
mod termination {
    use std::os::raw::{c_int, c_void};

    const SIG_BLOCK: c_int = 0;
    const SIGINT: c_int = 2;
    const SIGTERM: c_int = 15;

    unsafe extern "C" {
        fn sigemptyset(set: *mut c_void) -> c_int;
        fn sigaddset(set: *mut c_void, signal: c_int) -> c_int;
        fn pthread_sigmask(how: c_int, set: *const c_void, old: *mut c_void) -> c_int;
        fn sigwait(set: *const c_void, signal: *mut c_int) -> c_int;
    }

    /// Blocks SIGTERM and SIGINT, and starts a thread that waits for them and then calls `handler`.
    /// Must be called before any other thread starts, because threads inherit the signal mask. PID
    /// 1 of a container has no default action for SIGTERM, so without this the signal would be
    /// ignored.
    pub fn on_sigterm(handler: impl FnOnce() + Send + 'static) {
        // A sigset_t has 128 bytes on Linux with glibc and with musl.
        let mut set = [0u64; 16];
        // SAFETY: `set` is a live, aligned buffer of a sigset_t's size; the calls only read or
        // write within it.
        unsafe {
            let pointer = set.as_mut_ptr().cast::<c_void>();
            sigemptyset(pointer);
            sigaddset(pointer, SIGTERM);
            sigaddset(pointer, SIGINT);
            pthread_sigmask(SIG_BLOCK, pointer, std::ptr::null_mut());
        }
        std::thread::spawn(move || {
            let mut signal = 0;
            // SAFETY: as above; sigwait writes one c_int.
            unsafe { sigwait(set.as_ptr().cast::<c_void>(), &raw mut signal) };
            handler();
        });
    }
}

#[cfg(test)]
mod tests {
    use super::wants_close;

    #[test]
    fn http_1_0_closes_unless_keep_alive_is_requested() {
        assert!(wants_close("get / http/1.0\r\n\r\n"));
        assert!(!wants_close("get / http/1.0\r\nconnection: keep-alive\r\n\r\n"));
        assert!(!wants_close("get / http/1.1\r\nhost: a\r\n\r\n"));
        assert!(wants_close("get / http/1.1\r\nconnection: close\r\n\r\n"));
    }
}
