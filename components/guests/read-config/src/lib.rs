//! Responds with the `wasi:config` value for the key in the path, as in `GET /region`, or with all values if
//! the path is empty. Queries every version of the interface, and returns the result on which they agree.
//! Logs each request through `wasi:logging`.

mod imported {
    wit_bindgen::generate!({
        inline: "package orbweave:read-config;
            world reading {
                import wasi:config/store@0.2.0-draft;
                import wasi:config/store@0.2.0-draft-2024-09-27;
                import wasi:config/store@0.2.0-rc.1;
                import wasi:logging/logging@0.1.0-draft;
            }
            package wasi:config@0.2.0-draft {
                interface store {
                    variant error { upstream(string), io(string) }
                    get: func(key: string) -> result<option<string>, error>;
                    get-all: func() -> result<list<tuple<string, string>>, error>;
                }
            }
            package wasi:config@0.2.0-draft-2024-09-27 {
                interface store {
                    variant error { upstream(string), io(string) }
                    get: func(key: string) -> result<option<string>, error>;
                    get-all: func() -> result<list<tuple<string, string>>, error>;
                }
            }
            package wasi:config@0.2.0-rc.1 {
                interface store {
                    variant error { upstream(string), io(string) }
                    get: func(key: string) -> result<option<string>, error>;
                    get-all: func() -> result<list<tuple<string, string>>, error>;
                }
            }
            package wasi:logging@0.1.0-draft {
                interface logging {
                    enum level { trace, debug, info, warn, error, critical }
                    log: func(level: level, context: string, message: string);
                }
            }",
        world: "orbweave:read-config/reading",
        generate_all,
    });
}

use imported::wasi::config0_2_0_draft::store as draft;
use imported::wasi::config0_2_0_draft_2024_09_27::store as dated;
use imported::wasi::config0_2_0_rc_1::store as candidate;
use imported::wasi::logging::logging::{Level, log};
use serve::{Guest, IncomingRequest, ResponseOutparam};

struct ReadConfig;

impl Guest for ReadConfig {
    fn handle(request: IncomingRequest, response_out: ResponseOutparam) {
        let path = request.path_with_query().unwrap_or_default();
        let key = path.trim_matches('/');
        log(Level::Info, "read-config", &format!("asked for {path}"));
        let answers = if key.is_empty() {
            let text = |all: Vec<(String, String)>| {
                all.into_iter().map(|(key, value)| format!("{key}={value}\n")).collect::<String>()
            };
            [draft::get_all().map(text).ok(), dated::get_all().map(text).ok(), candidate::get_all().map(text).ok()]
        } else {
            let text = |value: Option<String>| value.map(|value| format!("{value}\n"));
            [
                draft::get(key).ok().and_then(text),
                dated::get(key).ok().and_then(text),
                candidate::get(key).ok().and_then(text),
            ]
        };
        let (status, text) = match answers {
            [Some(a), Some(b), Some(c)] if a == b && b == c => (200, a),
            [None, None, None] => {
                log(Level::Warn, "", &format!("there is no {key}"));
                (404, format!("there is no {key}\n"))
            }
            several => (500, format!("{several:?}\n")),
        };
        serve::respond(response_out, status, "text/plain; charset=utf-8", text.as_bytes());
    }
}

serve::export!(ReadConfig);
