//! An in-process cluster, and a client that sends raw frames.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

pub mod operations;

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use arqon_proto::{
    Batch, BatchBuilder, BatchKind, Claims, Compression, Header, ProducerStamp, Record, TokenAlgorithm, TokenKeyPair,
    TokenSigner, decode_frame, encode_frame_of, frame_client, frame_size, wire,
};
use arqon_spine::{
    Auth, AuthKey, Clock, Config, Listen, ListenAddresses, Listeners, Log, Node, Peer, Secret, Storage, Tls,
};
use arqon_storage::{FaultyDisk, Identity, RealDisk, Store};
use arqon_test_support::own_loopback;
use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint};
use wire::{control_client::ControlClient, frame::Body};

/// Timeout for anything that a test waits for; generous enough for a heavily loaded machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);

pub struct Cluster {
    pub nodes: Vec<Option<Node>>,
    pub configs: Vec<Config>,
    pub addresses: Vec<ListenAddresses>,
    pub signer: Arc<TokenSigner>,
    /// Each node's clock, valid until that node is restarted.
    pub clocks: Vec<Clock>,
    /// The CA that clients must trust, in PEM, if TLS is enabled.
    pub ca: Option<Vec<u8>>,
    /// Each node's disk if the cluster was started on faulty disks, valid until that node is restarted.
    pub disks: Vec<FaultyDisk>,
    folder: TempDir,
}

/// A CA, and a certificate and key signed by it for the nodes' address and 127.0.0.1, all in PEM.
pub struct Certificates {
    host: Ipv4Addr,
    pub ca: String,
    pub certificate: String,
    pub key: String,
}

impl Certificates {
    pub fn generate() -> Self {
        Self::generate_for(own_loopback())
    }

    /// Certificates from another CA, for the same nodes.
    pub fn replacement(&self) -> Self {
        Self::generate_for(self.host)
    }

    /// Like [`Self::replacement`], but expired in 1980.
    pub fn ended(&self) -> Self {
        Self::generate_until(self.host, 1980)
    }

    fn generate_for(host: Ipv4Addr) -> Self {
        Self::generate_until(host, 4096)
    }

    fn generate_until(host: Ipv4Addr, year: i32) -> Self {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let ca = params.self_signed(&key).unwrap().pem();
        let issuer = rcgen::Issuer::new(params, key);
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(vec![host.to_string(), "127.0.0.1".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        Self { host, ca, certificate: params.signed_by(&key, &issuer).unwrap().pem(), key: key.serialize_pem() }
    }

    /// Writes the files `NAME.pem`, `NAME.key.pem` and `NAME.ca.pem`.
    pub fn write(&self, folder: &Path, name: &str) -> Tls {
        let write = |suffix: &str, text: &str| {
            let path = folder.join(format!("{name}{suffix}.pem"));
            std::fs::write(&path, text).unwrap();
            path
        };
        Tls {
            certificate_file: write("", &self.certificate),
            key_file: write(".key", &self.key),
            ca_file: write(".ca", &self.ca),
        }
    }
}

impl Cluster {
    /// Starts `count` nodes and waits until all are ready.
    pub async fn start(count: u64) -> Self {
        Self::start_with(count, None).await
    }

    /// Like `start`, with TLS on all ports except the admin port.
    pub async fn start_with(count: u64, certificates: Option<&Certificates>) -> Self {
        Self::start_as(count, certificates, false, &|_| {}).await
    }

    /// Like `start`, with `tune` applied to each node's configuration.
    pub async fn start_tuned(count: u64, tune: impl Fn(&mut Config)) -> Self {
        Self::start_as(count, None, false, &tune).await
    }

    /// Like `start`, on disks whose free space and latency the test controls.
    pub async fn start_on_faulty_disks(count: u64) -> Self {
        Self::start_as(count, None, true, &|_| {}).await
    }

    /// Like `start`, but returns while the nodes are still forming the cluster.
    pub async fn begin(count: u64) -> Self {
        Self::begin_as(count, None, false, &|_| {}).await
    }

    async fn start_as(
        count: u64,
        certificates: Option<&Certificates>,
        on_faulty_disks: bool,
        tune: &dyn Fn(&mut Config),
    ) -> Self {
        let cluster = Self::begin_as(count, certificates, on_faulty_disks, tune).await;
        cluster.wait_ready().await;
        cluster
    }

    async fn begin_as(
        count: u64,
        certificates: Option<&Certificates>,
        on_faulty_disks: bool,
        tune: &dyn Fn(&mut Config),
    ) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let pair = TokenKeyPair::generate().unwrap();
        let public_key_file = folder.path().join("token.pem");
        std::fs::write(&public_key_file, &pair.public_key_pem).unwrap();
        let tls = certificates.map(|certificates| certificates.write(folder.path(), "node"));
        let ca = certificates.map(|certificates| certificates.ca.clone().into_bytes());
        let host = certificates.map_or_else(own_loopback, |certificates| certificates.host);
        let any = SocketAddr::new(host.into(), 0);
        let any = ListenAddresses { client: any, peer: any, control: any, admin: any };
        let bound: Vec<Listeners> = (0..count).map(|_| Listeners::bind(&any).unwrap()).collect();
        let addresses: Vec<ListenAddresses> = bound.iter().map(|bound| bound.addresses().unwrap()).collect();
        let peer = |(index, at): (usize, &ListenAddresses)| Peer {
            kafka: None,
            node: index as u64 + 1,
            client: at.client.to_string(),
            peer: at.peer.to_string(),
            control: at.control.to_string(),
        };
        let peers: Vec<Peer> = addresses.iter().enumerate().map(peer).collect();
        let config = |(index, at): (usize, &ListenAddresses)| Config {
            node: index as u64 + 1,
            cluster: "test".into(),
            data: folder.path().join(format!("node-{}", index + 1)),
            dev: false,
            bootstrap: count == 1,
            program: "test".into(),
            file: None,
            is_node_supplied: false,
            admin: arqon_spine::Admin::default(),
            tracing: None,
            kafka: None,
            archive: None,
            threads: None,
            cluster_secret: Some(Secret("a secret for tests of 32 bytes or more".into())),
            cluster_secret_file: None,
            cluster_secret_alternate_file: None,
            zone: None,
            listen: Listen {
                client: at.client.to_string(),
                peer: at.peer.to_string(),
                control: at.control.to_string(),
                admin: at.admin.to_string(),
            },
            auth: Auth {
                audience: "arqonbus".into(),
                strict_permissions: false,
                require_approval: false,
                keys: vec![AuthKey {
                    kid: None,
                    algorithm: TokenAlgorithm::EdDSA,
                    public_key_file: public_key_file.clone(),
                }],
                issuers: Vec::new(),
            },
            tls: tls.clone(),
            storage: Storage::default(),
            log: Log::default(),
            peers: peers.clone(),
        };
        let mut configs: Vec<Config> = addresses.iter().enumerate().map(config).collect();
        configs.iter_mut().for_each(tune);
        let clocks: Vec<Clock> = configs.iter().map(|_| Clock::default()).collect();
        // Start the nodes concurrently, because each waits for the others to bootstrap.
        let starting = configs.iter().zip(bound).zip(&clocks);
        let mut disks = Vec::new();
        let starting = starting.map(|((config, bound), clock)| {
            let config = config.clone();
            let clock = clock.clone();
            let identity = Identity { cluster: config.cluster.clone(), node: config.node_id() };
            let store = on_faulty_disks.then(|| {
                let disk = FaultyDisk::new(Arc::new(RealDisk::create(&config.data).unwrap()));
                disks.push(disk.clone());
                Store::open_on(Arc::new(disk), identity, config.storage.options()).unwrap()
            });
            async move {
                match store {
                    Some(store) => Node::start_with_store(config, bound, clock, store, Default::default()).await,
                    None => Node::start_with_clock(config, bound, clock).await,
                }
            }
        });
        let nodes = join_all(starting).await.into_iter().map(|node| Some(node.unwrap())).collect();
        let signer = TokenSigner::from_pem(TokenAlgorithm::EdDSA, None, pair.private_key_pem.as_bytes()).unwrap();
        Self { nodes, configs, addresses, signer: Arc::new(signer), clocks, ca, disks, folder }
    }

    /// Starts a node with the next id. The returned task finishes once the node has been added to the cluster.
    pub fn start_another(&mut self) -> (wire::NodeInfo, JoinHandle<Node>) {
        let (info, bound) = self.configure_another();
        let config = self.configs[info.node as usize - 1].clone();
        (info, tokio::spawn(started(Node::start_on(config, bound))))
    }

    /// Binds ports that belong to no node. The kernel alone might pick one that a stopped node needs for its restart.
    pub fn bind_unused_ports(&self) -> Listeners {
        let any = SocketAddr::new(self.addresses[0].client.ip(), 0);
        let each = |at: &ListenAddresses| [at.client, at.peer, at.control, at.admin];
        // Binding fails for the ports of running nodes, which need no protection.
        let _reserved: Vec<_> = self.addresses.iter().flat_map(each).flat_map(std::net::TcpListener::bind).collect();
        Listeners::bind(&ListenAddresses { client: any, peer: any, control: any, admin: any }).unwrap()
    }

    /// Configures a node with the next id, and binds its ports.
    pub fn configure_another(&mut self) -> (wire::NodeInfo, Listeners) {
        let bound = self.bind_unused_ports();
        let addresses = bound.addresses().unwrap();
        let node = self.nodes.len() as u64 + 1;
        let peer = Peer {
            kafka: None,
            node,
            client: addresses.client.to_string(),
            peer: addresses.peer.to_string(),
            control: addresses.control.to_string(),
        };
        let info = wire::NodeInfo {
            node,
            client_address: peer.client.clone(),
            peer_address: peer.peer.clone(),
            control_address: peer.control.clone(),
            ..Default::default()
        };
        let mut config = self.configs[0].clone();
        (config.node, config.data) = (node, self.data(node as usize - 1));
        config.listen = Listen {
            client: peer.client.clone(),
            peer: peer.peer.clone(),
            control: peer.control.clone(),
            admin: addresses.admin.to_string(),
        };
        config.peers.push(peer);
        config.bootstrap = false;
        self.configs.push(config);
        self.addresses.push(addresses);
        self.nodes.push(None);
        (info, bound)
    }

    /// Adds a node, waits until it runs, and returns its index.
    pub async fn add_another(&mut self) -> usize {
        let (info, starting) = self.start_another();
        let index = info.node as usize - 1;
        let request = authorized(wire::AddNodeRequest { info: Some(info) }, &self.operator());
        self.control(0).await.add_node(request).await.unwrap();
        self.nodes[index] = Some(starting.await.unwrap());
        index
    }

    /// Where a node keeps its data.
    pub fn data(&self, index: usize) -> PathBuf {
        self.folder.path().join(format!("node-{}", index + 1))
    }

    /// Waits until every running node is ready.
    pub async fn wait_ready(&self) {
        for node in self.nodes.iter().flatten() {
            until("nodes are ready", async || node.not_ready().is_none()).await;
        }
    }

    pub async fn stop(&mut self, index: usize) {
        self.nodes[index].take().unwrap().shutdown().await;
    }

    pub async fn restart(&mut self, index: usize) {
        self.nodes[index] = Some(started(Node::start(self.configs[index].clone())).await);
    }

    /// Stops all nodes, and starts them with clocks that are this far ahead.
    pub async fn reboot_with_clocks_ahead(&mut self, ahead_ms: i64) {
        join_all(self.nodes.drain(..).flatten().map(Node::shutdown)).await;
        let starting = (0..self.configs.len()).map(|index| {
            self.clocks[index].set_ahead_ms(ahead_ms);
            let listeners = Listeners::bind(&self.addresses[index]).unwrap();
            started(Node::start_with_clock(self.configs[index].clone(), listeners, self.clocks[index].clone()))
        });
        self.nodes = join_all(starting).await.into_iter().map(Some).collect();
        self.wait_ready().await;
    }

    /// The token of a tenant's and the cluster's administrator, valid under clocks that are up to a year off.
    pub fn lasting_token(&self) -> String {
        let claims = self.claims("acme", &["admin:cluster"]);
        let year = 366 * 86_400;
        let claims = Claims { iat: claims.iat - year, exp: claims.exp + year, role: "admin".into(), ..claims };
        self.signer.mint(&claims).unwrap()
    }

    pub async fn shutdown(mut self) {
        for node in self.nodes.drain(..).flatten() {
            node.shutdown().await;
        }
    }

    pub fn claims(&self, tenant: &str, permissions: &[&str]) -> Claims {
        let now = now_seconds();
        Claims {
            sub: "test".into(),
            tenant_id: tenant.into(),
            aud: "arqonbus".into(),
            exp: now + 600,
            iat: now,
            role: String::new(),
            permissions: permissions.iter().map(|&text| text.to_owned()).collect(),
        }
    }

    pub fn token(&self, tenant: &str, permissions: &[&str]) -> String {
        self.signer.mint(&self.claims(tenant, permissions)).unwrap()
    }

    pub fn admin(&self) -> String {
        self.signer.mint(&Claims { role: "admin".into(), ..self.claims("acme", &[]) }).unwrap()
    }

    /// A cluster administrator's token.
    pub fn operator(&self) -> String {
        self.token("acme", &["admin:cluster"])
    }

    /// The cluster status from node `via`, including the moves of all tenants.
    pub async fn status(&self, via: usize) -> wire::ClusterStatusResponse {
        let request = authorized(wire::ClusterStatusRequest {}, &self.operator());
        self.control(via).await.cluster_status(request).await.unwrap().into_inner()
    }

    pub async fn connect(&self, index: usize, token: &str) -> Client {
        Client::connect(self.addresses[index].client, token).await.unwrap()
    }

    pub async fn control(&self, index: usize) -> ControlClient<tonic::transport::Channel> {
        let address = self.addresses[index].control;
        let endpoint = match &self.ca {
            Some(ca) => Endpoint::from_shared(format!("https://{address}"))
                .unwrap()
                .tls_config(ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca))),
            None => Endpoint::from_shared(format!("http://{address}")),
        };
        ControlClient::new(endpoint.unwrap().connect().await.unwrap())
    }

    pub async fn create(
        &self,
        index: usize,
        name: &str,
        partitions: u32,
    ) -> Result<wire::TopicDescription, tonic::Status> {
        let config = wire::TopicConfig { name: name.into(), partitions, retention_ms: 3_600_000, ..Default::default() };
        let request = wire::CreateTopicRequest { config: Some(config) };
        let response = self.control(index).await.create_topic(authorized(request, &self.admin())).await?;
        Ok(response.into_inner())
    }

    /// Adds a worker group that gets all retained jobs.
    pub async fn create_group(&self, topic: &str, group: &str) {
        let request = wire::CreateGroupRequest { topic: topic.into(), group: group.into(), all_jobs: true };
        self.control(0).await.create_group(authorized(request, &self.admin())).await.unwrap();
    }

    /// The node that leads a partition, as an index.
    pub async fn leader_of(&self, via: usize, topic: &str, partition: usize) -> usize {
        let mut client = self.connect(via, &self.admin()).await;
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let description = client.describe(topic).await.unwrap();
            let leader = description.partitions[partition].leader_node as usize;
            if leader > 0 && self.nodes[leader - 1].is_some() {
                return leader - 1;
            }
            assert!(Instant::now() < deadline, "{topic}/{partition} has no leader");
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Transfers a partition to the node at `index`, which the balancer then respects. Returns once every running node
    /// reports the new leader.
    pub async fn pin_leader(&self, topic: &str, partition: u32, index: usize) {
        let mut control = self.control(index).await;
        let request =
            wire::TransferLeaderRequest { topic: topic.into(), partition, to: index as u64 + 1, ..Default::default() };
        until("leadership is transferred", async || {
            let sent = control.transfer_leader(authorized(request.clone(), &self.operator())).await;
            if let Err(late) = &sent {
                assert_eq!(late.code(), tonic::Code::Unavailable, "{late:?}");
            }
            sent.is_ok()
        })
        .await;
        for via in (0..self.nodes.len()).filter(|via| self.nodes[*via].is_some()) {
            until("the new leader is known", async || self.leader_of(via, topic, partition as usize).await == index)
                .await;
        }
    }

    /// GET on the admin port: status and text.
    pub async fn get(&self, index: usize, path: &str) -> (u16, String) {
        get(self.addresses[index].admin, path).await
    }

    /// The value of one of a node's metrics.
    pub async fn metric(&self, index: usize, name: &str) -> u64 {
        let (_, text) = self.get(index, "/metrics").await;
        let found = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok());
        found.unwrap_or_else(|| panic!("no {name} in\n{text}"))
    }
}

/// A node without data waits for a quorum for as long as it takes, which must not hang a test.
async fn started(starting: impl Future<Output = Result<Node, arqon_spine::StartError>>) -> Node {
    timeout(2 * TIMEOUT, starting).await.expect("the node starts before the timeout").unwrap()
}

pub fn now_seconds() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs()
}

pub fn authorized<T>(message: T, token: &str) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    request
}

/// GET on the admin port at `address`: status and text.
pub async fn get(address: SocketAddr, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    let status = response.split(' ').nth(1).unwrap().parse().unwrap();
    (status, response)
}

/// Polls until `condition` holds.
pub async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition().await {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        sleep(Duration::from_millis(20)).await;
    }
}

pub type Answer = Result<(Body, Bytes), wire::Error>;

pub struct Client {
    stream: TcpStream,
    buffer: BytesMut,
    next_id: u64,
    /// The client id of the last response, on a Shield's connection.
    pub answered: u64,
    pub welcome: wire::Welcome,
}

impl Client {
    pub async fn connect(address: SocketAddr, token: &str) -> Result<Self, wire::Error> {
        Self::connect_with(address, wire::Hello { version: 1, token: token.into(), ..Default::default() }).await
    }

    pub async fn connect_with(address: SocketAddr, hello: wire::Hello) -> Result<Self, wire::Error> {
        let mut client = Self::raw(address).await;
        client.send(Body::Hello(hello), &[]).await;
        match client.receive().await.expect("a response to Hello").1? {
            (Body::Welcome(welcome), _) => client.welcome = welcome,
            (other, _) => panic!("{other:?}"),
        }
        Ok(client)
    }

    /// Connects to a node that may be down, or may stop during the handshake.
    pub async fn try_connect(address: SocketAddr, token: &str) -> Option<Self> {
        let mut client = Self::open(address).await.ok()?;
        client.send(Body::Hello(wire::Hello { version: 1, token: token.into(), ..Default::default() }), &[]).await;
        match client.receive().await?.1.ok()? {
            (Body::Welcome(welcome), _) => Some(Self { welcome, ..client }),
            (other, _) => panic!("{other:?}"),
        }
    }

    pub async fn raw(address: SocketAddr) -> Self {
        Self::open(address).await.unwrap()
    }

    async fn open(address: SocketAddr) -> std::io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, buffer: BytesMut::new(), next_id: 0, answered: 0, welcome: wire::Welcome::default() })
    }

    pub async fn send(&mut self, body: Body, batches: &[Batch]) -> u64 {
        self.send_of(0, body, batches).await
    }

    /// Sends a frame as `client` on a multiplexed connection.
    pub async fn send_of(&mut self, client: u64, body: Body, batches: &[Batch]) -> u64 {
        self.next_id += 1;
        let mut raw = BytesMut::new();
        for batch in batches {
            batch.encode_into(&mut raw);
        }
        let frame = wire::Frame { request_id: self.next_id, body: Some(body) };
        let mut bytes = encode_frame_of(client, &frame, raw.len()).unwrap().to_vec();
        bytes.extend_from_slice(&raw);
        // If the server has closed the connection, `receive` reports that.
        let _ = self.stream.write_all(&bytes).await;
        self.next_id
    }

    pub async fn send_bytes(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    /// The next frame; `None` when the server closed the connection.
    pub async fn receive(&mut self) -> Option<(u64, Answer)> {
        loop {
            if let Some(size) = frame_size(&self.buffer).unwrap()
                && self.buffer.len() >= size
            {
                let frame = self.buffer.split_to(size).freeze();
                self.answered = frame_client(&frame).unwrap();
                let (frame, body) = decode_frame::<wire::Frame>(frame).unwrap();
                let response = match frame.body.unwrap() {
                    Body::Error(error) => Err(error),
                    other => Ok((other, body)),
                };
                return Some((frame.request_id, response));
            }
            let read =
                timeout(TIMEOUT, self.stream.read_buf(&mut self.buffer)).await.expect("a response before the timeout");
            if read.unwrap_or(0) == 0 {
                return None;
            }
        }
    }

    pub async fn request(&mut self, body: Body, batches: &[Batch]) -> Answer {
        self.request_of(0, body, batches).await
    }

    pub async fn request_of(&mut self, client: u64, body: Body, batches: &[Batch]) -> Answer {
        let id = self.send_of(client, body, batches).await;
        let (answered, response) = self.receive().await.expect("the connection is open");
        assert_eq!((self.answered, answered), (client, id), "{response:?}");
        response
    }

    pub async fn describe(&mut self, topic: &str) -> Result<wire::TopicDescription, wire::Error> {
        match self.request(Body::DescribeTopic(wire::DescribeTopic { topic: topic.into() }), &[]).await? {
            (Body::TopicDescription(description), _) => Ok(description),
            (other, _) => panic!("{other:?}"),
        }
    }

    pub async fn produce(&mut self, topic: &str, partition: u32, batch: Batch) -> Result<wire::Produced, wire::Error> {
        let request = wire::Produce { topic: topic.into(), partition, ..Default::default() };
        match self.request(Body::Produce(request), &[batch]).await? {
            (Body::Produced(produced), _) => Ok(produced),
            (other, _) => panic!("{other:?}"),
        }
    }

    pub async fn fetch(&mut self, request: wire::Fetch) -> Result<Vec<String>, wire::Error> {
        match self.request(Body::Fetch(request), &[]).await? {
            (Body::Fetched(_), body) => Ok(payloads(body)),
            (other, _) => panic!("{other:?}"),
        }
    }

    /// The batch that holds an offset, as its producer sent it.
    pub async fn sent(&mut self, topic: &str, offset: u64) -> Batch {
        let (_, mut body) = self.request(Body::Fetch(fetch_from(topic, offset)), &[]).await.unwrap();
        let mut batch = Batch::split_from(&mut body).unwrap();
        let sent = Header::new(BatchKind::Data);
        let header = &mut batch.header;
        (header.time_ms, header.base_offset, header.chain) = (sent.time_ms, sent.base_offset, sent.chain);
        (header.term, header.index) = (sent.term, sent.index);
        batch
    }

    pub async fn work(&mut self, request: wire::Work) -> Result<(wire::Leased, Vec<String>), wire::Error> {
        match self.request(Body::Work(request), &[]).await? {
            (Body::Leased(leased), body) => Ok((leased, payloads(body))),
            (other, _) => panic!("{other:?}"),
        }
    }
}

pub fn fetch_from(topic: &str, offset: u64) -> wire::Fetch {
    wire::Fetch { topic: topic.into(), offset, ..Default::default() }
}

pub fn payloads(mut body: Bytes) -> Vec<String> {
    let mut out = Vec::new();
    while !body.is_empty() {
        let batch = Batch::split_from(&mut body).unwrap();
        arqon_proto::records(&batch, |_, record| {
            out.push(String::from_utf8(record.payload.to_vec()).unwrap());
            Ok::<_, arqon_proto::DecodeError>(())
        })
        .unwrap();
    }
    out
}

pub fn batch(payloads: &[&str]) -> Batch {
    batch_of("", payloads.iter().map(|text| Bytes::copy_from_slice(text.as_bytes())), None)
}

/// With a producer stamp the batch is deterministic, because a retry must carry the same event ids.
pub fn batch_of(schema: &str, payloads: impl IntoIterator<Item = Bytes>, producer: Option<ProducerStamp>) -> Batch {
    let mut builder = BatchBuilder::new();
    for (index, payload) in (0u128..).zip(payloads) {
        let id = match &producer {
            Some(stamp) => (u128::from(stamp.base_sequence) + index).to_be_bytes(),
            None => *uuid::Uuid::now_v7().as_bytes(),
        };
        builder.push(&Record { id, schema: schema.into(), payload, ..Default::default() }).unwrap();
    }
    builder.build(Compression::None, producer)
}
