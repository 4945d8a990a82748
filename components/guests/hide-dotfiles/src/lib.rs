//! HTTP middleware that responds with 403 to requests for hidden files, such as `/.env` or `/.git/config`.
//! All other requests go to the handler that it wraps.

wit_bindgen::generate!({
    path: [
        "../../../wit/deps/io.wit",
        "../../../wit/deps/clocks.wit",
        "../../../wit/deps/random.wit",
        "../../../wit/deps/filesystem.wit",
        "../../../wit/deps/sockets.wit",
        "../../../wit/deps/cli.wit",
        "../../../wit/deps/http.wit",
    ],
    inline: "
        package orbweave:hide-dotfiles;

        world middleware {
            import wasi:http/incoming-handler@0.2.12;
            export wasi:http/incoming-handler@0.2.12;
        }",
    world: "orbweave:hide-dotfiles/middleware",
    generate_all,
});

use exports::wasi::http::incoming_handler::Guest;
use wasi::http::incoming_handler as next;
use wasi::http::types::{Fields, IncomingRequest, OutgoingResponse, ResponseOutparam};

struct HideDotfiles;

impl Guest for HideDotfiles {
    fn handle(request: IncomingRequest, response_out: ResponseOutparam) {
        if !names_hidden_file(&request.path_with_query().unwrap_or_default()) {
            return next::handle(request, response_out);
        }
        let response = OutgoingResponse::new(Fields::new());
        // Only an invalid status code fails.
        let _ = response.set_status_code(403);
        ResponseOutparam::set(response_out, Ok(response));
    }
}

fn names_hidden_file(path_with_query: &str) -> bool {
    let path = path_with_query.split('?').next().unwrap_or_default();
    let path = path.to_ascii_lowercase().replace("%2e", ".").replace("%2f", "/");
    path.split('/').any(|segment| segment.starts_with('.') && segment != ".well-known")
}

export!(HideDotfiles);
