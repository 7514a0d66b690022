//! Checks a server's readiness through its admin port.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

/// The longest response that is read, in bytes.
const RESPONSE_SIZE_MAX: u64 = 64 << 10;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// One GET over HTTP/1.0: the status and the body's first line.
async fn get(address: &str, path: &str) -> Result<(u16, String), String> {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes()).await?;
        let mut response = Vec::new();
        stream.take(RESPONSE_SIZE_MAX).read_to_end(&mut response).await?;
        Ok::<_, std::io::Error>(response)
    };
    let response = timeout(ATTEMPT_TIMEOUT, exchange).await.map_err(|_| "timed out".to_owned())?;
    let response = response.map_err(|error| error.to_string())?;
    let response = String::from_utf8_lossy(&response);
    let status = response.split_ascii_whitespace().nth(1).and_then(|code| code.parse().ok());
    let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body).lines().next().unwrap_or_default();
    Ok((status.ok_or("the response is not HTTP")?, body.to_owned()))
}

/// Waits until `/readyz` at `address` (`host:port`) returns 200.
///
/// # Errors
/// The server was not ready within `limit`. The error describes the last response in one line.
pub async fn wait_ready(address: &str, limit: Duration) -> Result<(), String> {
    let deadline = Instant::now() + limit;
    loop {
        let problem = match get(address, "/readyz").await {
            Ok((200, _)) => return Ok(()),
            Ok((status, body)) => format!("/readyz at {address} returned {status} {body}"),
            Err(problem) => format!("/readyz at {address}: {problem}"),
        };
        if Instant::now() >= deadline {
            return Err(problem);
        }
        sleep(POLL_INTERVAL).await;
    }
}
