//! Queries to a node's admin port.

use std::time::Duration;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use super::Cluster;

/// Timeout for one request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum response size in bytes.
const RESPONSE_SIZE_MAX: u64 = 16 << 20;
/// The metric that reports the node's version.
const BUILD: &str = "arqon_build_info{";

impl Cluster {
    /// The sum of a metric over all its labels on one node; `None` if the node does not respond.
    pub async fn metric(&self, number: u64, name: &str) -> Option<f64> {
        let node = &self.nodes[self.index(number).ok()?];
        let text = get(&node.admin, "/metrics").await?;
        Some(text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| value_of(line, name)).sum())
    }

    /// A node's clock in Unix seconds, from the `date` header of its admin port.
    pub async fn time_of(&self, number: u64) -> Option<u64> {
        let node = &self.nodes[self.index(number).ok()?];
        let text = get(&node.admin, "/readyz").await?;
        let date = text.lines().find_map(|line| line.strip_prefix("date: "))?;
        Some(httpdate::parse_http_date(date).ok()?.duration_since(std::time::UNIX_EPOCH).ok()?.as_secs())
    }

    /// A node's version according to its metrics; `None` if it does not respond. Versions before peer protocol 2 do not
    /// report one and yield an empty string.
    pub async fn version_of(&self, number: u64) -> Option<String> {
        let node = &self.nodes[self.index(number).ok()?];
        Some(version_in(&get(&node.admin, "/metrics").await?).to_owned())
    }

    /// Whether a node is ready now.
    pub async fn is_ready(&self, number: u64) -> bool {
        match self.index(number) {
            Ok(index) => is_ready(&self.nodes[index].admin).await,
            Err(_) => false,
        }
    }
}

/// Whether `GET /readyz` returns 200.
pub(super) async fn is_ready(admin: &str) -> bool {
    let answer = get(admin, "/readyz").await;
    answer.is_some_and(|answer| answer.split_whitespace().nth(1) == Some("200"))
}

/// The raw response to a GET, including headers; `None` on error or timeout.
pub(super) async fn get(admin: &str, path: &str) -> Option<String> {
    let exchange = async {
        let mut stream = TcpStream::connect(admin).await?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: {admin}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut bytes = Vec::new();
        stream.take(RESPONSE_SIZE_MAX).read_to_end(&mut bytes).await?;
        Ok::<_, std::io::Error>(String::from_utf8_lossy(&bytes).into_owned())
    };
    timeout(RESPONSE_TIMEOUT, exchange).await.ok()?.ok()
}

/// Extracts the version from a metrics page.
fn version_in(metrics: &str) -> &str {
    let labels = metrics.lines().find_map(|line| line.strip_prefix(BUILD)).unwrap_or_default();
    let label = labels.split_once("program=\"").and_then(|(_, rest)| rest.split_once('"'));
    label.map_or("", |(version, _)| version)
}

/// The value of a line `NAME{..} VALUE` whose name ends with `name` or `name_total`.
fn value_of(line: &str, name: &str) -> Option<f64> {
    let (series, value) = line.rsplit_once(' ')?;
    let family = series.split('{').next()?.trim_end_matches("_total");
    if !family.ends_with(name) {
        return None;
    }
    value.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_found_by_their_name_with_and_without_labels() {
        assert_eq!(value_of("arqon_log_damage_found_total{group=\"1\"} 3", "log_damage_found"), Some(3.0));
        assert_eq!(value_of("arqon_log_damage 2", "log_damage"), Some(2.0));
        assert_eq!(value_of("arqon_log_damage_found_total 2", "log_damage"), None);
    }

    #[test]
    fn version_is_read_from_metrics_if_present() {
        let metrics = "# TYPE arqon_build info\narqon_build_info{program=\"0.1.0-5f0c\",peer_protocol=\"x\"} 1\n";
        assert_eq!(version_in(metrics), "0.1.0-5f0c");
        assert_eq!(version_in("arqon_connections 3\n"), "");
    }

    #[tokio::test]
    async fn only_status_200_means_ready() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = tokio::spawn(async move {
            for status in ["503 Service Unavailable", "200 OK"] {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = [0; 1024];
                assert!(stream.read(&mut request).await.unwrap() > 0);
                stream.write_all(format!("HTTP/1.1 {status}\r\n\r\n").as_bytes()).await.unwrap();
            }
        });
        assert!(!is_ready(&address).await);
        assert!(is_ready(&address).await);
        server.await.unwrap();
        assert!(!is_ready(&address).await);
    }
}
