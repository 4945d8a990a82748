//! Counts requests in `wasi:keyvalue` under the key `count`, and responds with the new count. `/now` returns
//! the count without incrementing it.

mod imported {
    wit_bindgen::generate!({
        path: "../../../wit/deps/keyvalue.wit",
        inline: "package orbweave:counter;
            world counting {
                import wasi:keyvalue/store@0.2.0-draft;
                import wasi:keyvalue/atomics@0.2.0-draft;
            }",
        world: "orbweave:counter/counting",
        generate_all,
    });
}

use imported::wasi::keyvalue::{atomics, store};
use serve::{Guest, IncomingRequest, ResponseOutparam};

const KEY: &str = "count";

struct Counter;

impl Guest for Counter {
    fn handle(request: IncomingRequest, response_out: ResponseOutparam) {
        let path = request.path_with_query().unwrap_or_default();
        let answer = if path.split('?').next() == Some("/now") { now() } else { add() };
        let (status, mut text) = match answer {
            Ok(number) => (200, number),
            Err(error) => (503, text_of(error).into_bytes()),
        };
        text.push(b'\n');
        serve::respond(response_out, status, "text/plain; charset=utf-8", &text);
    }
}

fn now() -> Result<Vec<u8>, store::Error> {
    Ok(store::open("")?.get(KEY)?.unwrap_or_else(|| b"0".to_vec()))
}

fn add() -> Result<Vec<u8>, store::Error> {
    let number = atomics::increment(&store::open("")?, KEY, 1)?;
    Ok(number.to_string().into_bytes())
}

fn text_of(error: store::Error) -> String {
    match error {
        store::Error::NoSuchStore => "no such store".to_owned(),
        store::Error::AccessDenied => "access denied".to_owned(),
        store::Error::Other(text) => text,
    }
}

serve::export!(Counter);
