//! An HTTP server on loopback.

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{Request, Response, header};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

pub struct Server {
    pub port: u16,
    connections: Arc<AtomicUsize>,
}

impl Server {
    /// Starts a server whose response depends on the request path; see `handle_request`.
    pub async fn start() -> Self {
        Self::start_with(None).await
    }

    /// Starts a TLS server with a certificate for `localhost`.
    pub async fn start_tls() -> Self {
        let chain = CertificateDer::pem_file_iter(certificate("service.pem")).unwrap();
        let chain = chain.collect::<Result<_, _>>().unwrap();
        let key = PrivateKeyDer::from_pem_file(certificate("service.key")).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config = config.unwrap().with_no_client_auth().with_single_cert(chain, key).unwrap();
        Self::start_with(Some(TlsAcceptor::from(Arc::new(config)))).await
    }

    async fn start_with(tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let connections = Arc::<AtomicUsize>::default();
        let count = Arc::clone(&connections);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                count.fetch_add(1, SeqCst);
                let tls = tls.clone();
                tokio::spawn(async move {
                    let http = http1::Builder::new();
                    // Ignore errors: clients may disconnect at any time.
                    let _ = match tls {
                        None => http.serve_connection(TokioIo::new(stream), service_fn(handle_request)).await,
                        Some(tls) => match tls.accept(stream).await {
                            Ok(stream) => {
                                http.serve_connection(TokioIo::new(stream), service_fn(handle_request)).await
                            }
                            Err(_) => return,
                        },
                    };
                });
            }
        });
        Self { port, connections }
    }

    pub fn connections(&self) -> usize {
        self.connections.load(SeqCst)
    }
}

/// Returns the path of a file in the shared test certificate directory.
pub fn certificate(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/certificates").join(name)
}

type Body = UnsyncBoxBody<Bytes, Infallible>;

async fn handle_request(request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
    let host = request.headers()[header::HOST].to_str().unwrap().to_owned();
    let path = request.uri().to_string();
    let text = |text: String| Response::new(Full::from(text).boxed_unsync());
    Ok(match path.as_str() {
        "/echo" => Response::new(request.into_body().map_err(|_| unreachable!()).boxed_unsync()),
        "/authorization" => text(request.headers()[header::AUTHORIZATION].to_str().unwrap().to_owned()),
        "/never" => std::future::pending().await,
        "/large" => text("x".repeat(1 << 20)),
        "/chunked" => {
            let chunks = stream::iter(["first", "second"]).then(async |chunk| {
                tokio::time::sleep(std::time::Duration::from_millis(5)).await;
                Ok(Frame::data(Bytes::from(chunk)))
            });
            Response::new(StreamBody::new(chunks).boxed_unsync())
        }
        // Sends one chunk, then stalls.
        "/stall" => {
            let first = stream::once(async { Ok(Frame::data(Bytes::from("begun"))) });
            Response::new(StreamBody::new(first.chain(stream::pending())).boxed_unsync())
        }
        path if path.starts_with("/to/") => {
            let mut response = text(String::new());
            *response.status_mut() = http::StatusCode::FOUND;
            response.headers_mut().insert(header::LOCATION, path["/to/".len()..].parse().unwrap());
            response
        }
        _ => text(format!("{} {path} of {host}", request.method())),
    })
}
