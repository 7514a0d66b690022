//! An echo server with the Shield's WebSocket settings, for the public conformance suite.
//!
//! ```text
//! cargo run --release -p arqon-shield --example websocket -- 127.0.0.1:9001
//! pip install kosoku && kosoku -x '12.*' -x '13.*' -o target/websocket 127.0.0.1:9001
//! ```

#[path = "../src/websocket.rs"]
mod websocket;

use std::{env, error::Error};

use arqon_proto::limits;
use futures_util::{SinkExt, StreamExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::{accept_async_with_config, tungstenite};

async fn echo(stream: TcpStream) -> Result<(), tungstenite::Error> {
    stream.set_nodelay(true)?;
    let mut socket = accept_async_with_config(stream, Some(websocket::settings(limits::FRAME_SIZE_MAX))).await?;
    while let Some(message) = socket.next().await {
        let message = message?;
        if message.is_text() || message.is_binary() {
            socket.send(message).await?;
        }
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let address = env::args().nth(1).ok_or("missing argument: a listen address such as 127.0.0.1:9001")?;
    let listener = TcpListener::bind(&address).await.map_err(|error| format!("{address}: {error}"))?;
    loop {
        let (stream, _) = listener.accept().await?;
        // A protocol violation closes the connection, which is the expected result.
        tokio::spawn(echo(stream));
    }
}
