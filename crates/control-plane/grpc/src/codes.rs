//! Corrects the status codes of errors that the gRPC library detects itself. A message that is too
//! large or cannot be decoded is the caller's fault, and the code has to say so.

use axum::Router;
use axum::middleware::map_response;
use axum::response::Response;
use http::HeaderValue;
use tonic::Code;

const STATUS: &str = "grpc-status";
const MESSAGE: &str = "grpc-message";
/// A fragment of tonic's percent-encoded message, the code that tonic uses, and the correct code.
const CORRECTIONS: [(&str, Code, Code); 2] = [
    ("decoded%20message%20length%20too%20large", Code::OutOfRange, Code::ResourceExhausted),
    ("failed%20to%20decode%20Protobuf%20message", Code::Internal, Code::InvalidArgument),
];

/// Adds the correction to all services of a router.
pub fn correct_status_codes(services: Router) -> Router {
    services.layer(map_response(correct))
}

async fn correct(mut response: Response) -> Response {
    let headers = response.headers();
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let (Some(status), Some(message)) = (text(STATUS), text(MESSAGE)) else {
        return response;
    };
    let correction = CORRECTIONS.iter().find(|(fragment, code, _)| {
        message.contains(fragment) && status == (*code as i32).to_string()
    });
    if let Some((.., code)) = correction {
        let code = HeaderValue::from(*code as i32);
        response.headers_mut().insert(STATUS, code);
    }
    response
}
