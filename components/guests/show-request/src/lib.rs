//! Responds with the request as the guest sees it: the method and URI, then one header per line.

use serve::bindings::wasi::http::types::Scheme;
use serve::{Guest, IncomingRequest, ResponseOutparam};

struct ShowRequest;

impl Guest for ShowRequest {
    fn handle(request: IncomingRequest, response_out: ResponseOutparam) {
        let mut text = format!(
            "{} {}://{}{}\n",
            serve::method_name(&request.method()),
            scheme_name(request.scheme()),
            request.authority().unwrap_or_default(),
            request.path_with_query().unwrap_or_default(),
        );
        for (name, value) in request.headers().entries() {
            text.push_str(&format!("{name}: {}\n", String::from_utf8_lossy(&value)));
        }
        serve::respond(response_out, 200, "text/plain; charset=utf-8", text.as_bytes());
    }
}

fn scheme_name(scheme: Option<Scheme>) -> String {
    match scheme {
        Some(Scheme::Http) => "http".to_owned(),
        Some(Scheme::Https) => "https".to_owned(),
        Some(Scheme::Other(name)) => name,
        None => "none".to_owned(),
    }
}

serve::export!(ShowRequest);
