//! Tests against loopback registries that require authentication, send invalid data or never finish a
//! response.

use super::super::interfaces::Interfaces;
use super::image::Described;
use super::{PlainHttp, pull, push, sha256_digest};
use axum::body::Body;
use axum::extract::Request;
use axum::http::{Response, StatusCode, header};
use axum::routing::any;
use bytes::Bytes;
use orbweave_failure::Failure;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const COMPONENT: &[u8] = b"\0asm\x0d\0\x01\0";
/// Timeout for a pull. The size limits should end even an endless response much sooner.
const PULL_TIMEOUT: Duration = Duration::from_secs(20);

type MockResponse = Response<Body>;

fn ok(body: impl Into<Body>) -> MockResponse {
    Response::new(body.into())
}

fn status(code: u16) -> MockResponse {
    let mut response = ok("");
    *response.status_mut() = StatusCode::from_u16(code).unwrap();
    response
}

fn endless_response() -> MockResponse {
    let chunk = Bytes::from_static(&[b' '; 64 << 10]);
    ok(Body::from_stream(futures::stream::repeat_with(move || Ok::<_, std::io::Error>(chunk.clone()))))
}

/// Starts a mock registry that responds based on each request's method, path and authorization. Returns its
/// address.
async fn serve(respond: impl Fn(&str, &str, &str) -> MockResponse + Clone + Send + Sync + 'static) -> String {
    orbweave_net::install_crypto_provider();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let handler = move |request: Request| {
        let respond = respond.clone();
        async move {
            let authorization =
                request.headers().get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
            let path = request.uri().to_string();
            respond(request.method().as_str(), &path, authorization.unwrap_or_default())
        }
    };
    let router = axum::Router::new().fallback(any(handler));
    tokio::spawn(async move { axum::serve(listener, router).await });
    address
}

/// Returns the manifest of an image whose layer has the given digest and size.
fn manifest(digest: &str, size: usize) -> String {
    format!(r#"{{"layers": [{{"mediaType": "application/wasm", "digest": "{digest}", "size": {size}}}]}}"#)
}

async fn pull_from(host: &str) -> Result<Bytes, Failure> {
    let reference = format!("{host}/team/app:1").parse().unwrap();
    let pulled = tokio::time::timeout(PULL_TIMEOUT, pull(&reference, &PlainHttp::default())).await;
    pulled.expect("the pull should finish in time").map(|pulled| pulled.bytes)
}

#[tokio::test]
async fn the_token_is_sent_only_to_the_registry() {
    let other_host = serve(|_, path, authorization| {
        assert_eq!(authorization, "", "{path}");
        ok(COMPONENT)
    })
    .await;
    let host = Arc::new(Mutex::new(String::new()));
    let own = Arc::clone(&host);
    let address = serve(move |_, path, authorization| match path {
        "/token?service=here&scope=repository%3Ateam%2Fapp%3Apull" => ok(r#"{"access_token": "t0ken"}"#),
        _ if authorization != "Bearer t0ken" => {
            let realm = format!(r#"Bearer realm="http://{}/token",service="here""#, own.lock().unwrap());
            let mut response = status(401);
            response.headers_mut().insert(header::WWW_AUTHENTICATE, realm.parse().unwrap());
            response
        }
        "/v2/team/app/manifests/1" => ok(manifest(&sha256_digest(COMPONENT), COMPONENT.len())),
        _ => {
            let mut response = status(307);
            response
                .headers_mut()
                .insert(header::LOCATION, format!("http://{other_host}/blob").parse().unwrap());
            response
        }
    })
    .await;
    host.lock().unwrap().clone_from(&address);
    assert_eq!(pull_from(&address).await.unwrap(), COMPONENT);
}

fn response_with_header(code: u16, name: header::HeaderName, value: &str) -> MockResponse {
    let mut response = status(code);
    response.headers_mut().insert(name, value.parse().unwrap());
    response
}

#[tokio::test]
async fn the_target_of_a_redirect_gets_no_token_and_its_challenge_is_ignored() {
    let (seen, realm) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Mutex::new(String::new())));
    let (log, own) = (Arc::clone(&seen), Arc::clone(&realm));
    let other_host = serve(move |_, path, authorization| {
        log.lock().unwrap().push(format!("{path} {authorization}"));
        match path {
            "/first" => response_with_header(307, header::LOCATION, "/second"),
            _ => response_with_header(401, header::WWW_AUTHENTICATE, &own.lock().unwrap()),
        }
    })
    .await;
    *realm.lock().unwrap() = format!(r#"Bearer realm="http://{other_host}/token""#);
    let tokens = serve(|_, _, _| ok(r#"{"token": "t0ken"}"#)).await;
    let host = serve(move |_, path, authorization| match path {
        _ if authorization.is_empty() => {
            response_with_header(401, header::WWW_AUTHENTICATE, &format!(r#"Bearer realm="http://{tokens}""#))
        }
        "/v2/team/app/manifests/1" => ok(manifest(&sha256_digest(COMPONENT), COMPONENT.len())),
        _ => response_with_header(307, header::LOCATION, &format!("http://{other_host}/first")),
    })
    .await;
    let error = pull_from(&host).await.unwrap_err().to_string();
    assert!(error.contains("redirects to"), "{error}");
    assert_eq!(*seen.lock().unwrap(), ["/first ", "/second "]);
}

#[tokio::test]
async fn a_busy_registry_is_retried_and_an_index_of_one_image_is_followed() {
    let layer = serde_json::json!({
        "mediaType": "application/vnd.oci.image.layer.v1.tar", "digest": sha256_digest(COMPONENT), "size": COMPONENT.len(),
        "annotations": { "org.opencontainers.image.title": "app.wasm" },
    });
    let image = serde_json::json!({ "layers": [{ "mediaType": "text/plain" }, layer] }).to_string();
    let index = format!(r#"{{"manifests": [{{"digest": "{}"}}]}}"#, sha256_digest(image.as_bytes()));
    let statuses = Arc::new(Mutex::new(vec![200, 502, 200, 503, 200, 429]));
    let remaining = Arc::clone(&statuses);
    let host = serve(move |_, path, _| match (remaining.lock().unwrap().pop().unwrap(), path) {
        (200, "/v2/team/app/manifests/1") => ok(index.clone()),
        (200, _) if path.contains("/manifests/") => ok(image.clone()),
        (200, _) => ok(COMPONENT),
        (code, _) => response_with_header(code, header::RETRY_AFTER, "0"),
    })
    .await;
    assert_eq!(pull_from(&host).await.unwrap(), COMPONENT);
    assert_eq!(*statuses.lock().unwrap(), [0_u16; 0]);
    let limited = serve(|_, _, _| response_with_header(429, header::RETRY_AFTER, "3600")).await;
    assert!(pull_from(&limited).await.unwrap_err().to_string().contains("wait 3600 s"));
}

#[tokio::test]
async fn registry_responses_are_size_limited_and_verified() {
    let good = sha256_digest(COMPONENT);
    type ResponseFn = fn() -> MockResponse;
    let cases: [(String, ResponseFn, &str); 5] = [
        (manifest(&good, COMPONENT.len()), endless_response, "does not match the digest in its manifest"),
        (
            manifest(&good, COMPONENT.len()),
            || ok("\0asm\x0d\0\x01x"),
            "does not match the digest in its manifest",
        ),
        (manifest(&good, 100), || ok(COMPONENT), "does not match the digest in its manifest"),
        (manifest(&good, 300 << 20), endless_response, "exceeds the component size limit of 256.0 MiB"),
        ("nonsense".to_owned(), endless_response, "invalid response"),
    ];
    for (manifest, blob, expected) in cases {
        let respond = move |_: &str, path: &str, _: &str| match path {
            "/v2/team/app/manifests/1" => ok(manifest.clone()),
            _ => blob(),
        };
        let error = pull_from(&serve(respond).await).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let error = pull_from(&serve(|_, _, _| endless_response()).await).await.unwrap_err().to_string();
    assert!(error.contains("a manifest of more than 4194304 bytes"), "{error}");
}

#[tokio::test]
async fn a_registry_error_is_shown_without_control_characters() {
    let refusal = "{\"errors\": [{\"code\": \"DENIED\", \"message\": \"not \\u001b[31mfor you\"}]}";
    let host = serve(move |_, _, _| {
        let mut response = ok(refusal);
        *response.status_mut() = StatusCode::FORBIDDEN;
        response
    })
    .await;
    let error = pull_from(&host).await.unwrap_err().to_string();
    assert!(error.contains("not [31mfor you (403 Forbidden)") && error.contains("docker login"), "{error}");
}

#[tokio::test]
async fn a_push_fails_with_a_reason_on_an_invalid_response() {
    for (location, expected) in [("http://[", "invalid response"), ("", "refuses to accept")] {
        let host = serve(move |method, _, _| match method {
            "POST" => {
                let mut response = status(202);
                response.headers_mut().insert(header::LOCATION, location.parse().unwrap());
                response
            }
            _ => status(404),
        })
        .await;
        let described = Described::of(COMPONENT, &Interfaces::default(), "app.wasm", &[]);
        let reference = format!("{host}/team/app:1").parse().unwrap();
        let pushed = push(&reference, COMPONENT.into(), &described, &PlainHttp::default()).await;
        let error = pushed.map(|pushed| pushed.digest).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
