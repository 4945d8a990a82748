//! A plugin for `caller.wat` that is built on wrpc-transport alone.

use bytes::Bytes;
use futures::StreamExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use tokio::io::BufReader;
use tokio::net::UnixListener;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::task::JoinSet;
use wrpc_transport::{ServeExt, Server};

const INSTANCE: &str = "acme:test/service@1.0.0";

/// The argument of `echo`. wRPC's generated bindings write a record as a tuple, a case as its `u32` index and its
/// payload, and flags as little-endian bytes.
type AllTypes = (
    (bool, i8, u8, i16, u16, i32, u32, i64, u64, f32, f64),
    (char, String, Bytes, Vec<i32>, Option<Option<char>>, Result<String, u8>, Result<(), ()>),
    ((String, i16), (u32, u64), u32, (u8, u8)),
);

/// A running plugin. Dropping it closes its listener and leaves the socket's file, as a crash does.
pub struct Plugin {
    received: Arc<Mutex<Vec<String>>>,
    _tasks: JoinSet<()>,
}

impl Plugin {
    /// Takes over `socket`. The function `text` returns `name`, unless its argument requests a failure.
    pub async fn start(socket: &Path, name: &'static str) -> Self {
        let server = Server::<(), BufReader<OwnedReadHalf>, OwnedWriteHalf>::default();
        let mut tasks = JoinSet::new();
        let received = Arc::<Mutex<Vec<String>>>::default();

        let calls = server.serve_values::<(AllTypes,), (AllTypes,)>(INSTANCE, "echo", Arc::default()).await;
        let (mut calls, log) = (calls.unwrap().boxed(), Arc::clone(&received));
        tasks.spawn(async move {
            while let Some(Ok(((), (all,), _, respond))) = calls.next().await {
                log.lock().unwrap().push(format!("{all:?}"));
                respond((all,)).await.unwrap();
            }
        });

        let calls = server
            .serve_values::<(String,), (Result<String, String>,)>(INSTANCE, "text", Arc::default())
            .await;
        let (mut calls, log) = (calls.unwrap().boxed(), Arc::clone(&received));
        tasks.spawn(async move {
            let mut unanswered = Vec::new();
            while let Some(Ok(((), (command,), _, respond))) = calls.next().await {
                log.lock().unwrap().push(command.clone());
                match command.as_str() {
                    "hang" => unanswered.push(respond),
                    "close" => drop(respond),
                    "flood" => drop(respond((Ok("x".repeat(5 << 20)),)).await),
                    _ => drop(respond((Ok(name.to_owned()),)).await),
                }
            }
        });

        // This function has the wrong result type, and `brief` and `plain` are not served.
        let calls = server.serve_values::<(String,), (u8,)>(INSTANCE, "detailed", Arc::default()).await;
        let mut calls = calls.unwrap().boxed();
        tasks.spawn(async move {
            while let Some(Ok((_, _, _, respond))) = calls.next().await {
                respond((7,)).await.unwrap();
            }
        });

        let temporary = socket.with_extension("new");
        let listener = UnixListener::bind(&temporary).unwrap();
        std::fs::rename(temporary, socket).unwrap();
        tasks.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (reader, writer) = stream.into_split();
                drop(server.accept((), writer, BufReader::new(reader)).await);
            }
        });
        Self { received, _tasks: tasks }
    }

    /// Returns the arguments of the calls so far.
    pub fn received(&self) -> Vec<String> {
        self.received.lock().unwrap().clone()
    }
}
