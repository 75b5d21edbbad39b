//! The body of a response, and the responses that the proxy creates itself.

use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use http::{Response, StatusCode, header};
use http_body::Frame;
use kontiki_routes::FixedResponse;

use crate::error::{Cause, Error};
use crate::filters::set_header;
use crate::upstream::Exchange;

/// The number of frames that `Body::discard` reads in order to keep a connection.
const MAX_DISCARDED_FRAMES: usize = 8;

/// The rest of a response's body. The header `Content-Length` has its length, if that is known.
#[derive(Default)]
pub enum Body {
    #[default]
    Empty,
    Text(Bytes),
    Pod(Box<Exchange>),
}

impl Body {
    pub fn from_pod(exchange: Box<Exchange>) -> Self {
        let mut body = Self::Pod(exchange);
        body.release_if_ended();
        body
    }

    pub fn is_end_stream(&self) -> bool {
        matches!(self, Self::Empty)
    }

    pub fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let frame = match self {
            Self::Empty => None,
            Self::Text(text) => {
                let frame = Frame::data(std::mem::take(text));
                *self = Self::Empty;
                Some(Ok(frame))
            }
            Self::Pod(exchange) => ready!(exchange.poll_frame(cx)),
        };
        self.release_if_ended();
        Poll::Ready(frame)
    }

    /// Drops the body without waiting. If all of it has arrived, its connection can be used again.
    pub fn discard(mut self) {
        let mut cx = Context::from_waker(Waker::noop());
        for _ in 0..MAX_DISCARDED_FRAMES {
            if !matches!(self.poll_frame(&mut cx), Poll::Ready(Some(Ok(_)))) {
                break;
            }
        }
    }

    /// Returns the connection to its pool before the last frame goes to the client, which may be
    /// slow.
    fn release_if_ended(&mut self) {
        if matches!(self, Self::Pod(exchange) if exchange.is_end_stream())
            && let Self::Pod(exchange) = std::mem::take(self)
        {
            exchange.release();
        }
    }
}

/// A response with one line of text, which tells operators what to look for.
pub fn respond(status: StatusCode, text: &str) -> Response<Body> {
    let text = Bytes::from(format!("{text}\n"));
    let length = header::HeaderValue::from(text.len());
    let mut response = Response::new(Body::Text(text));
    *response.status_mut() = status;
    let plain = header::HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, plain);
    response.headers_mut().insert(header::CONTENT_LENGTH, length);
    response
}

/// The response that a rule prescribes.
pub fn fixed(fixed: &FixedResponse) -> Response<Body> {
    let mut response = Response::new(Body::Text(fixed.body.clone().into()));
    *response.status_mut() =
        StatusCode::from_u16(fixed.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    set_header(response.headers_mut(), "content-type", &fixed.content_type);
    response.headers_mut().insert(header::CONTENT_LENGTH, fixed.body.len().into());
    response
}

/// The response for a failure. Its extensions carry the cause to the metrics and logs.
pub fn fail(cause: Cause) -> Response<Body> {
    fail_with(cause, cause.text())
}

/// Like `fail`, with a more specific text.
pub fn fail_with(cause: Cause, text: &str) -> Response<Body> {
    let mut response = respond(cause.status(), text);
    response.extensions_mut().insert(cause);
    response
}

impl From<Error> for Response<Body> {
    fn from(error: Error) -> Self {
        let text = error.to_string();
        match error.cause() {
            Some(cause) => fail_with(cause, &text),
            None => respond(error.status(), &text),
        }
    }
}

/// A redirect, or an error if the request has put something into `location` that a header cannot
/// contain.
pub fn redirect_to(status: StatusCode, location: &str) -> Response<Body> {
    let Ok(location) = header::HeaderValue::from_str(location) else {
        return respond(StatusCode::BAD_REQUEST, "the URL to redirect to is invalid");
    };
    let mut response = respond(status, "redirecting to the URL in the Location header");
    response.headers_mut().insert(header::LOCATION, location);
    response
}
