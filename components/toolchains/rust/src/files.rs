//! An HTTP service that stores request bodies in files, at the path of the request. `PUT` and `POST` write a
//! file, `GET` reads a file or lists a directory, and `DELETE` removes a file.

use std::io::{Error, ErrorKind, Read, Result};
use wasip2::exports::http::incoming_handler::Guest;
use wasip2::http::types::{
    Fields, IncomingRequest, Method, OutgoingBody, OutgoingResponse, ResponseOutparam,
};

struct Files;

wasip2::http::proxy::export!(Files);

impl Guest for Files {
    fn handle(request: IncomingRequest, response_out: ResponseOutparam) {
        let (status, text) = match answer(&request) {
            Ok(text) => (200, text),
            Err(error) => (status(&error), format!("{error}\n").into_bytes()),
        };
        let response = OutgoingResponse::new(Fields::new());
        response.set_status_code(status).expect("a status that may be set");
        let body = response.body().expect("the body is taken once");
        ResponseOutparam::set(response_out, Ok(response));
        let stream = body.write().expect("the stream is taken once");
        for piece in text.chunks(4096) {
            stream.blocking_write_and_flush(piece).expect("a client that reads");
        }
        drop(stream);
        OutgoingBody::finish(body, None).expect("a body that is whole");
    }
}

fn answer(request: &IncomingRequest) -> Result<Vec<u8>> {
    let path = request.path_with_query().unwrap_or_else(|| "/".into());
    match request.method() {
        Method::Put | Method::Post => {
            let body = request.consume().expect("the body is taken once");
            let mut text = Vec::new();
            body.stream().expect("the stream is taken once").read_to_end(&mut text)?;
            std::fs::write(path, text).map(|()| Vec::new())
        }
        Method::Delete => std::fs::remove_file(path).map(|()| Vec::new()),
        _ if std::fs::metadata(&path)?.is_dir() => {
            let mut names = Vec::new();
            for entry in std::fs::read_dir(path)? {
                names.push(entry?.file_name().to_string_lossy().into_owned());
            }
            names.sort();
            Ok(format!("{}\n", names.join(" ")).into_bytes())
        }
        _ => std::fs::read(path),
    }
}

fn status(error: &Error) -> u16 {
    match error.kind() {
        ErrorKind::NotFound => 404,
        ErrorKind::PermissionDenied => 403,
        ErrorKind::StorageFull => 507,
        _ => 500,
    }
}
