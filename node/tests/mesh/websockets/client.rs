//! A WebSocket client for the guest `chat-socket`.

use crate::support::{CHANGE_TIMEOUT, Node, http_request, manifest, secs, wait_for};
use futures::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_websockets::{ClientBuilder, Message, WebSocketStream};

pub const HOST: &str = "chat.mesh";

pub fn chat_manifest(spec: &str) -> String {
    let websockets = if spec.contains("websockets:") { "" } else { "websockets: true\n" };
    manifest("chat", "chat-socket", &format!("route: {{ host: {HOST} }}\n{websockets}{spec}\n"))
}

pub struct Client<S = TcpStream>(pub WebSocketStream<S>);

impl Client {
    pub async fn connect(node: &Node, query: &str) -> Self {
        Self::open(TcpStream::connect(node.ingress()).await.unwrap(), query).await
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    pub async fn open(stream: S, query: &str) -> Self {
        let builder = ClientBuilder::new().uri(&format!("ws://{HOST}/?{query}")).unwrap();
        Self(builder.connect_on(stream).await.unwrap().0)
    }

    pub async fn send(&mut self, text: &str) {
        self.0.send(Message::text(text.to_owned())).await.unwrap();
    }

    /// Returns the next message that is no ping.
    pub async fn next(&mut self) -> Message {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        loop {
            let message = timeout_at(deadline, self.0.next()).await.expect("no message").unwrap().unwrap();
            if !message.is_ping() {
                return message;
            }
        }
    }

    pub async fn text(&mut self) -> String {
        let message = self.next().await;
        message.as_text().unwrap_or_else(|| panic!("no text, but {:?}", message.as_close())).to_owned()
    }

    pub async fn request(&mut self, text: &str) -> String {
        self.send(text).await;
        self.text().await
    }

    /// Completes the closing handshake that the node starts, and returns its code and reason.
    pub async fn closed(mut self) -> (u16, String) {
        let message = self.next().await;
        let (code, reason) = message.as_close().unwrap_or_else(|| panic!("no close, but {message:?}"));
        let _ = self.0.close().await;
        (code.into(), reason.to_owned())
    }
}

/// Sends a request with these header lines, and returns the head of the response with the connection.
pub async fn send_head(node: &Node, target: &str, headers: &str) -> (String, TcpStream) {
    let mut stream = TcpStream::connect(node.ingress()).await.unwrap();
    stream
        .write_all(format!("GET {target} HTTP/1.1\r\nhost: {HOST}\r\n{headers}\r\n").as_bytes())
        .await
        .unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    (head, stream)
}

pub async fn handshake(node: &Node, target: &str, headers: &str) -> (String, TcpStream) {
    let own = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
               sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";
    send_head(node, target, &format!("{own}{headers}")).await
}

/// Lets the guest push one message, and returns the status that it got.
pub async fn push_message(node: &Node, channel: &str, message: Value) -> u16 {
    let items = json!({ "items": [{ "channel": channel, "formats": { "ws-message": message } }] });
    http_request(node.ingress(), HOST, "/publish", items.to_string()).await.unwrap().status.as_u16()
}

pub async fn push(node: &Node, channel: &str, text: &str) {
    assert_eq!(push_message(node, channel, json!({ "content": text })).await, 200);
}

pub async fn wait_for_log(node: &Node, text: &str) {
    wait_for(text, secs(30), async || node.run(&["logs", "chat"]).await.stdout.contains(text).then_some(()))
        .await;
}

pub async fn wait_for_metric(node: &Node, line: &str) {
    wait_for(line, CHANGE_TIMEOUT, async || {
        String::from_utf8_lossy(&node.client.get_bytes("/metrics").await.unwrap())
            .contains(line)
            .then_some(())
    })
    .await;
}
