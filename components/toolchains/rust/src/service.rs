//! An HTTP service that responds to GET with the method and path, and echoes the body of a POST.

use wasip2::exports::http::incoming_handler::Guest;
use wasip2::http::types::{
    Fields, IncomingRequest, Method, OutgoingBody, OutgoingResponse, ResponseOutparam,
};
use wasip2::io::streams::StreamError;

/// Maximum number of bytes that a stream is guaranteed to accept in one write.
const PIECE_BYTES: u64 = 4096;

struct Service;

wasip2::http::proxy::export!(Service);

impl Guest for Service {
    fn handle(request: IncomingRequest, response_out: ResponseOutparam) {
        let headers = Fields::new();
        headers.set("content-type", &[b"text/plain".to_vec()]).expect("a header that may be set");
        let response = OutgoingResponse::new(headers);
        let body = response.body().expect("the body is taken once");
        ResponseOutparam::set(response_out, Ok(response));
        let stream = body.write().expect("the stream is taken once");
        if matches!(request.method(), Method::Post) {
            let received = request.consume().expect("the body is taken once");
            let input = received.stream().expect("the stream is taken once");
            loop {
                match input.blocking_read(PIECE_BYTES) {
                    Ok(piece) => stream.blocking_write_and_flush(&piece).expect("a client that reads"),
                    Err(StreamError::Closed) => break,
                    Err(error) => panic!("the request's body broke off: {error}"),
                }
            }
        } else {
            let path = request.path_with_query().unwrap_or_else(|| "/".into());
            let text = format!("rust: GET {path}\n");
            stream.blocking_write_and_flush(text.as_bytes()).expect("a client that reads");
        }
        drop(stream);
        OutgoingBody::finish(body, None).expect("a body that is whole");
    }
}
