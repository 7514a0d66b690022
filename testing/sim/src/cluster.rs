//! The brokers of a run, and the addresses and token that clients use.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use arqon_proto::{Claims, TokenAlgorithm, TokenKeyPair, TokenSigner};
use arqon_sdk::{Client, Options};
use arqon_spine::{Archive, Auth, AuthKey, Config, Listen, Log, Peer, Secret, Storage};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::{
    machine::{Machine, small_options},
    object_store::ObjectStores,
    random::Random,
    system::{HostId, WALL_START_MS},
    world::World,
};

/// The tenant of all clients.
const TENANT: &str = "lab";
const AUDIENCE: &str = "arqonbus";
const CLIENT_PORT: u16 = 7700;
const PEER_PORT: u16 = 7701;
const CONTROL_PORT: u16 = 7702;
const ADMIN_PORT: u16 = 7703;
/// A cluster that starts with fewer nodes can grow to this size.
const NODE_COUNT_MAX: u8 = 5;

/// An error while setting up a run.
pub type SetupError = Box<dyn std::error::Error>;

/// The simulated brokers.
pub struct Cluster {
    /// All machines in node order, including spares with empty disks.
    pub machines: Vec<Machine>,
    /// Indices of the member machines. A joining node counts from when it boots.
    pub members: BTreeSet<usize>,
    /// Client access to the founding nodes.
    pub access: Access,
}

/// Broker addresses and a token.
#[derive(Clone)]
pub struct Access {
    servers: Vec<String>,
    controls: Vec<String>,
    token: String,
    /// Signs another token like `token`, with the given id.
    pub mint: Arc<dyn Fn(&str) -> String + Send + Sync>,
}

impl Access {
    /// Client options with all broker addresses.
    #[must_use]
    pub fn options(&self) -> Options {
        Options::new(self.servers.iter().map(|server| format!("tcp://{server}")), self.token.clone())
    }

    /// Returns a client that connects on first use.
    ///
    /// # Panics
    /// An address is invalid.
    #[must_use]
    pub fn client(&self) -> Client {
        Client::lazy(self.options()).expect("simulated addresses are valid")
    }

    /// Returns a broker's address, chosen by `number` modulo the broker count.
    #[must_use]
    pub fn server(&self, number: u64) -> &str {
        &self.servers[(number % self.servers.len() as u64) as usize]
    }

    /// The token shared by all clients.
    #[must_use]
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Returns the control plane URL of the node at `index`.
    #[must_use]
    pub fn control(&self, index: usize) -> String {
        format!("http://{}", self.controls[index % self.controls.len()])
    }

    /// Returns the control plane URLs of all nodes, including spares.
    #[must_use]
    pub fn controls(&self) -> Vec<String> {
        (0..self.controls.len()).map(|index| self.control(index)).collect()
    }

    /// The value of the `authorization` header.
    #[must_use]
    pub fn bearer(&self) -> String {
        format!("Bearer {}", self.token)
    }
}

fn address(number: u8, port: u16) -> String {
    format!("127.0.0.{number}:{port}")
}

/// The whole response of a node's admin port.
pub async fn admin_get(number: u8, path: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address(number, ADMIN_PORT)).await?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    let mut text = String::new();
    stream.read_to_string(&mut text).await?;
    Ok(text)
}

/// A node that joins later knows the `count` founding nodes.
fn peers(number: u8, count: u8) -> Vec<Peer> {
    let peer = |number: u8| Peer {
        kafka: None,
        node: u64::from(number),
        client: address(number, CLIENT_PORT),
        peer: address(number, PEER_PORT),
        control: address(number, CONTROL_PORT),
    };
    (1..=count).chain((number > count).then_some(number)).map(peer).collect()
}

fn config(number: u8, count: u8, public_key_file: &Path) -> Config {
    Config {
        node: u64::from(number),
        cluster: "sim".to_owned(),
        data: "memory".into(),
        dev: false,
        bootstrap: false,
        program: "sim".to_owned(),
        file: None,
        is_node_supplied: false,
        admin: arqon_spine::Admin::default(),
        archive: None,
        tracing: None,
        kafka: None,
        threads: None,
        cluster_secret: Some(Secret("the nodes of a simulation know this".to_owned())),
        cluster_secret_file: None,
        cluster_secret_alternate_file: None,
        zone: None,
        listen: Listen {
            client: address(number, CLIENT_PORT),
            peer: address(number, PEER_PORT),
            control: address(number, CONTROL_PORT),
            admin: address(number, ADMIN_PORT),
        },
        auth: Auth {
            audience: AUDIENCE.to_owned(),
            strict_permissions: true,
            require_approval: false,
            keys: vec![AuthKey {
                kid: None,
                algorithm: TokenAlgorithm::EdDSA,
                public_key_file: public_key_file.to_owned(),
            }],
            issuers: Vec::new(),
        },
        tls: None,
        // Small enough that the metadata log is trimmed in every run that changes topics often.
        storage: Storage { metadata_entries_max: 32, ..Storage::default() },
        log: Log::default(),
        peers: peers(number, count),
    }
}

impl Cluster {
    /// Creates `count` stopped brokers, plus spares. The token's public key is written to `folder`.
    ///
    /// # Errors
    /// The key cannot be generated or written.
    pub fn new(count: u8, folder: &Path, random: &mut Random) -> Result<Self, SetupError> {
        let pair = TokenKeyPair::generate()?;
        let public_key_file = folder.join("token.pem");
        std::fs::write(&public_key_file, &pair.public_key_pem)?;
        let signer = TokenSigner::from_pem(TokenAlgorithm::EdDSA, None, pair.private_key_pem.as_bytes())?;
        let now = WALL_START_MS / 1_000;
        let claims = Claims {
            sub: "sim".to_owned(),
            tenant_id: TENANT.to_owned(),
            aud: AUDIENCE.to_owned(),
            // Clocks may be skewed by a month.
            exp: now + 40 * 86_400,
            iat: now - 40 * 86_400,
            role: "admin".to_owned(),
            // The workload also changes membership, moves partitions and transfers leadership.
            permissions: vec!["admin:cluster".to_owned()],
        };
        let token = signer.mint(&claims)?;
        let mint = Arc::new(move |id: &str| signer.mint_with_id(&claims, id).expect("these claims were signed before"));
        let options = small_options(random);
        let machine =
            |number| Machine::new(number, config(number, count, &public_key_file), options.clone(), random.fork());
        let capacity = count.max(NODE_COUNT_MAX);
        let machines = (1..=capacity).map(machine).collect();
        let members = (0..usize::from(count)).collect();
        let some = |count, port| (1..=count).map(|number| address(number, port)).collect();
        Ok(Self {
            machines,
            members,
            access: Access { servers: some(count, CLIENT_PORT), controls: some(capacity, CONTROL_PORT), token, mint },
        })
    }

    /// Gives all machines the archive at `url`, with intervals so short that a run trims, merges and sweeps.
    pub fn set_archive(&mut self, stores: &ObjectStores, url: &str, random: &mut Random) {
        let archive = Archive {
            url: url.to_owned(),
            backup_interval_ms: *random.pick(&[500, 1_500, 3_000]),
            backup_retention_ms: *random.pick(&[4_000, 10_000]),
            local_retention_ms: *random.pick(&[1, 500, 3_000]),
            ..Archive::default()
        };
        self.machines.iter_mut().for_each(|machine| machine.set_archive(archive.clone(), stores.clone()));
    }

    /// Destroys all machines, and makes the first `count` the stopped members of a new cluster.
    pub fn replace(&mut self, count: u8, world: &mut World) {
        for machine in &mut self.machines {
            machine.wipe(world);
            machine.set_peers(peers(machine.number, count));
        }
        self.members = (0..usize::from(count)).collect();
        self.access = self.access_now(None);
    }

    /// Starts every member that is not running.
    pub fn boot_all(&mut self, world: &mut World) {
        for index in &self.members {
            let machine = &mut self.machines[*index];
            if !world.is_up(machine.host()) {
                machine.boot(world);
            }
        }
    }

    /// Returns access to the current members, except `excluded`, which may still be joining.
    #[must_use]
    pub fn access_now(&self, excluded: Option<usize>) -> Access {
        let settled = self.members.iter().filter(|index| Some(**index) != excluded);
        let servers = settled.map(|index| address(self.machines[*index].number, CLIENT_PORT)).collect();
        Access { servers, ..self.access.clone() }
    }

    /// The members' hosts.
    #[must_use]
    pub fn hosts(&self) -> Vec<HostId> {
        self.members.iter().map(|index| self.machines[*index].host()).collect()
    }

    /// The host of all clients except the workers.
    #[must_use]
    pub fn clients(&self) -> HostId {
        HostId(self.machines.len() as u8 + 1)
    }

    /// The host of worker `number`, counted from 0.
    #[must_use]
    pub fn worker(&self, number: u8) -> HostId {
        HostId(self.clients().0 + 1 + number)
    }
}
