//! Greets the name in the request path. The greeting comes from the import `orbweave:examples/greeter`, which
//! another workload provides.

mod imported {
    wit_bindgen::generate!({
        path: [
            "../../../wit/deps/io.wit",
            "../../../wit/deps/clocks.wit",
            "../../../wit/deps/random.wit",
            "../../../wit/deps/filesystem.wit",
            "../../../wit/deps/sockets.wit",
            "../../../wit/deps/cli.wit",
            "../../../wit/deps/http.wit",
            "../../../wit/orbweave/examples",
        ],
        inline: "package orbweave:welcome; world welcoming { import orbweave:examples/greeter; }",
        world: "orbweave:welcome/welcoming",
        generate_all,
    });
}

use imported::orbweave::examples::greeter;
use serve::{Guest, IncomingRequest, ResponseOutparam};

struct Welcome;

impl Guest for Welcome {
    fn handle(request: IncomingRequest, response_out: ResponseOutparam) {
        let path = request.path_with_query().unwrap_or_default();
        let name = path.trim_matches('/');
        let text = greeter::greet(if name.is_empty() { "stranger" } else { name });
        serve::respond(response_out, 200, "text/plain; charset=utf-8", format!("{text}\n").as_bytes());
    }
}

serve::export!(Welcome);
