//! Registries that ask, lie or never end, on loopback.

use super::super::interfaces::Interfaces;
use super::image::Described;
use super::{PlainHttp, digest, pull, push};
use axum::body::Body;
use axum::extract::Request;
use axum::http::{Response, StatusCode, header};
use axum::routing::any;
use bytes::Bytes;
use orbweave_failure::Failure;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const COMPONENT: &[u8] = b"\0asm\x0d\0\x01\0";
/// What is read of it ends long before.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(20);

type Answer = Response<Body>;

fn ok(body: impl Into<Body>) -> Answer {
    Response::new(body.into())
}

fn status(code: u16) -> Answer {
    let mut answer = ok("");
    *answer.status_mut() = StatusCode::from_u16(code).unwrap();
    answer
}

fn endless() -> Answer {
    let piece = Bytes::from_static(&[b' '; 64 << 10]);
    ok(Body::from_stream(futures::stream::repeat_with(move || Ok::<_, std::io::Error>(piece.clone()))))
}

/// Answers each request by its method, path and authorization; its address.
async fn serve(answer: impl Fn(&str, &str, &str) -> Answer + Clone + Send + Sync + 'static) -> String {
    orbweave_net::install_crypto_provider();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let handler = move |request: Request| {
        let answer = answer.clone();
        async move {
            let shown = request.headers().get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
            let path = request.uri().to_string();
            answer(request.method().as_str(), &path, shown.unwrap_or_default())
        }
    };
    let router = axum::Router::new().fallback(any(handler));
    tokio::spawn(async move { axum::serve(listener, router).await });
    address
}

/// The manifest of an image whose layer has this digest and size.
fn manifest(digest: &str, size: usize) -> String {
    format!(r#"{{"layers": [{{"mediaType": "application/wasm", "digest": "{digest}", "size": {size}}}]}}"#)
}

async fn pulled(host: &str) -> Result<Bytes, Failure> {
    let reference = format!("{host}/team/app:1").parse().unwrap();
    let pulled = tokio::time::timeout(ANSWER_TIME_MAX, pull(&reference, &PlainHttp::default())).await;
    pulled.expect("an end").map(|pulled| pulled.bytes)
}

#[tokio::test]
async fn a_registry_that_wants_a_token_gets_one_and_others_see_none() {
    let elsewhere = serve(|_, path, shown| {
        assert_eq!(shown, "", "{path}");
        ok(COMPONENT)
    })
    .await;
    let host = Arc::new(Mutex::new(String::new()));
    let own = Arc::clone(&host);
    let address = serve(move |_, path, shown| match path {
        "/token?service=here&scope=repository%3Ateam%2Fapp%3Apull" => ok(r#"{"access_token": "t0ken"}"#),
        _ if shown != "Bearer t0ken" => {
            let realm = format!(r#"Bearer realm="http://{}/token",service="here""#, own.lock().unwrap());
            let mut answer = status(401);
            answer.headers_mut().insert(header::WWW_AUTHENTICATE, realm.parse().unwrap());
            answer
        }
        "/v2/team/app/manifests/1" => ok(manifest(&digest(COMPONENT), COMPONENT.len())),
        _ => {
            let mut answer = status(307);
            answer
                .headers_mut()
                .insert(header::LOCATION, format!("http://{elsewhere}/blob").parse().unwrap());
            answer
        }
    })
    .await;
    host.lock().unwrap().clone_from(&address);
    assert_eq!(pulled(&address).await.unwrap(), COMPONENT);
}

fn with(code: u16, name: header::HeaderName, value: &str) -> Answer {
    let mut answer = status(code);
    answer.headers_mut().insert(name, value.parse().unwrap());
    answer
}

#[tokio::test]
async fn the_target_of_a_redirect_gets_no_token_and_its_challenge_is_ignored() {
    let (seen, realm) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Mutex::new(String::new())));
    let (log, own) = (Arc::clone(&seen), Arc::clone(&realm));
    let elsewhere = serve(move |_, path, shown| {
        log.lock().unwrap().push(format!("{path} {shown}"));
        match path {
            "/first" => with(307, header::LOCATION, "/second"),
            _ => with(401, header::WWW_AUTHENTICATE, &own.lock().unwrap()),
        }
    })
    .await;
    *realm.lock().unwrap() = format!(r#"Bearer realm="http://{elsewhere}/token""#);
    let tokens = serve(|_, _, _| ok(r#"{"token": "t0ken"}"#)).await;
    let host = serve(move |_, path, shown| match path {
        _ if shown.is_empty() => {
            with(401, header::WWW_AUTHENTICATE, &format!(r#"Bearer realm="http://{tokens}""#))
        }
        "/v2/team/app/manifests/1" => ok(manifest(&digest(COMPONENT), COMPONENT.len())),
        _ => with(307, header::LOCATION, &format!("http://{elsewhere}/first")),
    })
    .await;
    let error = pulled(&host).await.unwrap_err().to_string();
    assert!(error.contains("redirects to"), "{error}");
    assert_eq!(*seen.lock().unwrap(), ["/first ", "/second "]);
}

#[tokio::test]
async fn a_busy_registry_is_retried_and_an_index_of_one_image_is_followed() {
    let layer = serde_json::json!({
        "mediaType": "application/vnd.oci.image.layer.v1.tar", "digest": digest(COMPONENT), "size": COMPONENT.len(),
        "annotations": { "org.opencontainers.image.title": "app.wasm" },
    });
    let image = serde_json::json!({ "layers": [{ "mediaType": "text/plain" }, layer] }).to_string();
    let index = format!(r#"{{"manifests": [{{"digest": "{}"}}]}}"#, digest(image.as_bytes()));
    let statuses = Arc::new(Mutex::new(vec![200, 502, 200, 503, 200, 429]));
    let left = Arc::clone(&statuses);
    let host = serve(move |_, path, _| match (left.lock().unwrap().pop().unwrap(), path) {
        (200, "/v2/team/app/manifests/1") => ok(index.clone()),
        (200, _) if path.contains("/manifests/") => ok(image.clone()),
        (200, _) => ok(COMPONENT),
        (code, _) => with(code, header::RETRY_AFTER, "0"),
    })
    .await;
    assert_eq!(pulled(&host).await.unwrap(), COMPONENT);
    assert_eq!(*statuses.lock().unwrap(), [0_u16; 0]);
    let limited = serve(|_, _, _| with(429, header::RETRY_AFTER, "3600")).await;
    assert!(pulled(&limited).await.unwrap_err().to_string().contains("wait 3600 s"));
}

#[tokio::test]
async fn what_a_registry_sends_has_a_bound_and_must_be_what_it_names() {
    let good = digest(COMPONENT);
    type Answers = fn() -> Answer;
    let cases: [(String, Answers, &str); 5] = [
        (manifest(&good, COMPONENT.len()), endless, "is not the one that its manifest names"),
        (
            manifest(&good, COMPONENT.len()),
            || ok("\0asm\x0d\0\x01x"),
            "is not the one that its manifest names",
        ),
        (manifest(&good, 100), || ok(COMPONENT), "is not the one that its manifest names"),
        (manifest(&good, 300 << 20), endless, "more than the 256.0 MiB that a component may have"),
        ("nonsense".to_owned(), endless, "makes no sense"),
    ];
    for (manifest, blob, what) in cases {
        let answer = move |_: &str, path: &str, _: &str| match path {
            "/v2/team/app/manifests/1" => ok(manifest.clone()),
            _ => blob(),
        };
        let said = pulled(&serve(answer).await).await.unwrap_err().to_string();
        assert!(said.contains(what), "{said}");
    }
    let said = pulled(&serve(|_, _, _| endless()).await).await.unwrap_err().to_string();
    assert!(said.contains("a manifest of more than 4194304 bytes"), "{said}");
}

#[tokio::test]
async fn a_refusal_is_told_in_the_words_of_the_registry_and_cannot_steer_the_terminal() {
    let refusal = "{\"errors\": [{\"code\": \"DENIED\", \"message\": \"not \\u001b[31mfor you\"}]}";
    let host = serve(move |_, _, _| {
        let mut answer = ok(refusal);
        *answer.status_mut() = StatusCode::FORBIDDEN;
        answer
    })
    .await;
    let said = pulled(&host).await.unwrap_err().to_string();
    assert!(said.contains("not [31mfor you (403 Forbidden)") && said.contains("docker login"), "{said}");
}

#[tokio::test]
async fn a_push_ends_with_a_reason_where_a_registry_makes_no_sense() {
    for (place, what) in [("http://[", "makes no sense"), ("", "refuses to take")] {
        let host = serve(move |method, _, _| match method {
            "POST" => {
                let mut answer = status(202);
                answer.headers_mut().insert(header::LOCATION, place.parse().unwrap());
                answer
            }
            _ => status(404),
        })
        .await;
        let described = Described::of(COMPONENT, &Interfaces::default(), "app.wasm", &[]);
        let reference = format!("{host}/team/app:1").parse().unwrap();
        let pushed = push(&reference, COMPONENT.into(), &described, &PlainHttp::default()).await;
        let said = pushed.map(|pushed| pushed.digest).unwrap_err().to_string();
        assert!(said.contains(what), "{said}");
    }
}
