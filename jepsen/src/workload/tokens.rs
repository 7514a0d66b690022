//! Sends every kind of request with invalid tokens during the faults: expired, forged, unsigned, for another audience
//! or tenant, or without permissions. Also tests a token that expires while its connection is open.

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use arqon_proto::{AUDIENCE_DEFAULT, Claims, TokenAlgorithm, TokenKeyPair, TokenSigner};
use arqon_sdk::{Client, Error, NewEvent, ProducerOptions, wire};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{task::JoinSet, time::sleep};

use super::{Shared, append, control::Control, error_text, read};
use crate::history::{Kind, Line};

/// Delay between one process's requests.
const TRY_PAUSE: Duration = Duration::from_millis(50);
/// Number of processes that send invalid tokens.
const PROCESS_COUNT: u64 = 2;
/// Lifetime of the token that expires while connected, in seconds.
const SHORT_SECONDS: u64 = 3;
/// Time after expiry by which a token must be rejected, allowing for 5 s of clock skew.
const GRACE: Duration = Duration::from_secs(6);
/// `{"alg":"none","typ":"JWT"}` in base64url.
const UNSIGNED_HEADER: &str = "eyJhbGciOiJub25lIiwidHlwIjoiSldUIn0";
/// The actions attempted with each token.
const VERBS: [&str; 4] = ["publish", "subscribe", "describe", "admin"];

/// The kinds of invalid token.
#[derive(Clone, Copy, Debug)]
enum Bad {
    Expired,
    Forged,
    Unsigned,
    CutOff,
    OtherAudience,
    OtherTenant,
    NoPermission,
}

impl Bad {
    const ALL: [(Self, &'static str); 7] = [
        (Self::Expired, "expired"),
        (Self::Forged, "forged"),
        (Self::Unsigned, "unsigned"),
        (Self::CutOff, "cut-off"),
        (Self::OtherAudience, "other-audience"),
        (Self::OtherTenant, "other-tenant"),
        (Self::NoPermission, "no-permission"),
    ];
}

/// Creates tokens.
struct TokenFactory {
    signer: TokenSigner,
    forger: TokenSigner,
    tenant: String,
}

fn failed(error: impl std::fmt::Display) -> super::Error {
    super::Error(format!("workload tokens: {error}"))
}

/// Signs tokens with full access and a given id.
pub(super) fn minter(shared: &Shared) -> Result<impl Fn(&str) -> String + use<>, super::Error> {
    let factory = TokenFactory::new(shared)?;
    Ok(move |id: &str| factory.signer.mint_with_id(&factory.claims(), id).expect("the key and the claims are valid"))
}

impl TokenFactory {
    fn new(shared: &Shared) -> Result<Self, super::Error> {
        let path = &shared.setup.token_key;
        let key = std::fs::read(path).map_err(|error| failed(format!("{}: {error}", path.display())))?;
        let signer = TokenSigner::from_pem(TokenAlgorithm::EdDSA, None, &key).map_err(failed)?;
        let other = TokenKeyPair::generate().map_err(failed)?;
        let forger = TokenSigner::from_pem(TokenAlgorithm::EdDSA, None, other.private_key_pem.as_bytes());
        Ok(Self { signer, forger: forger.map_err(failed)?, tenant: shared.setup.tenant.clone() })
    }

    /// The claims of a token with full access.
    fn claims(&self) -> Claims {
        let now = seconds_now();
        Claims {
            sub: "jepsen".to_owned(),
            tenant_id: self.tenant.clone(),
            aud: AUDIENCE_DEFAULT.to_owned(),
            exp: now + 3_600,
            iat: now,
            role: "admin".to_owned(),
            permissions: Vec::new(),
        }
    }

    fn bad(&self, bad: Bad, verb: &str) -> Result<String, super::Error> {
        let good = self.claims();
        let signed = |claims: &Claims| self.signer.mint(claims).map_err(failed);
        match bad {
            // Not valid an hour ago either: under `clock-majority`, it would store a record that is in no history.
            Bad::Expired if verb == "publish" => signed(&Claims { exp: good.iat - 60, iat: good.iat - 120, ..good }),
            Bad::Expired => signed(&Claims { exp: good.iat - 60, iat: good.iat - 3_600, ..good }),
            Bad::Forged => self.forger.mint(&good).map_err(failed),
            Bad::Unsigned => {
                let token = signed(&good)?;
                let payload = token.split('.').nth(1).unwrap_or_default();
                Ok(format!("{UNSIGNED_HEADER}.{payload}."))
            }
            Bad::CutOff => signed(&good).map(|token| token[..token.len() - 8].to_owned()),
            Bad::OtherAudience => signed(&Claims { aud: "elsewhere".to_owned(), ..good }),
            Bad::OtherTenant => signed(&Claims { tenant_id: format!("{}-other", self.tenant), ..good }),
            Bad::NoPermission => signed(&Claims { role: "client".to_owned(), ..good }),
        }
    }
}

/// Starts a normal load and the processes that test tokens.
pub(super) fn start(shared: &Arc<Shared>, tasks: &mut JoinSet<()>) -> Result<(), super::Error> {
    let mint = Arc::new(TokenFactory::new(shared)?);
    for partition in 0..shared.setup.partition_count {
        append::producers(shared, partition, 1, tasks)?;
        read::start(shared, &shared.topic, partition, tasks)?;
    }
    for index in 0..PROCESS_COUNT {
        tasks.spawn(try_bad(shared.clone(), mint.clone(), shared.setup.seed ^ index));
    }
    tasks.spawn(outlive(shared.clone(), mint));
    Ok(())
}

async fn try_bad(shared: Arc<Shared>, mint: Arc<TokenFactory>, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    while !shared.stops() {
        let (bad, name) = Bad::ALL[random.random_range(0..Bad::ALL.len())];
        let verb = VERBS[random.random_range(0..VERBS.len())];
        let node = random.random_range(0..shared.setup.nodes.len());
        // Skip a token that cannot be created. `TokenFactory::new` has already loaded both keys.
        if let Ok(token) = mint.bad(bad, verb)
            && let Ok(client) = shared.setup.client_with("token", &token)
        {
            try_token(&shared, &client, &token, (name, verb, node)).await;
        }
        shared.pause(TRY_PAUSE).await;
    }
}

/// Checks that an open connection loses access when its token expires.
async fn outlive(shared: Arc<Shared>, mint: Arc<TokenFactory>) {
    while !shared.stops() {
        let mut claims = mint.claims();
        claims.exp = claims.iat + SHORT_SECONDS;
        let Ok(token) = mint.signer.mint(&claims) else { return };
        let Ok(client) = shared.setup.client_with("token", &token) else { return };
        let line = access_line(&shared, "good", "subscribe");
        let (kind, error) = access(&shared, &client, &token, ("subscribe", 0)).await;
        // A late rejection proves nothing: the token may have expired before a node checked it.
        let is_late = kind == Kind::Fail && seconds_now() >= claims.exp;
        shared.history.record(Line { kind: if is_late { Kind::Info } else { kind }, error, ..line });
        sleep(Duration::from_secs(SHORT_SECONDS) + GRACE).await;
        try_token(&shared, &client, &token, ("outlived", "subscribe", 0)).await;
    }
}

/// Attempts one action with a token and records whether it was accepted.
async fn try_token(shared: &Shared, client: &Client, token: &str, (name, verb, node): (&str, &str, usize)) {
    let line = access_line(shared, name, verb);
    let (kind, error) = access(shared, client, token, (verb, node)).await;
    shared.history.record(Line { kind, error, ..line });
}

/// Records and returns the invocation line for a request with the token `name`.
fn access_line(shared: &Shared, name: &str, verb: &str) -> Line {
    let process = shared.history.new_process();
    let line = Line {
        token: Some(name.to_owned()),
        verb: Some(verb.to_owned()),
        ..Line::client(process, Kind::Invoke, "access", &shared.key(0))
    };
    shared.history.record(line.clone());
    line
}

/// Attempts the action and returns its outcome and error.
async fn access(shared: &Shared, client: &Client, token: &str, (verb, node): (&str, usize)) -> (Kind, Option<String>) {
    let outcome = match verb {
        "publish" => publish(shared, client).await.map_err(|error| error_text(&error)),
        "subscribe" => {
            let fetch = wire::Fetch { topic: shared.topic.clone(), bytes_max: 1_024, ..Default::default() };
            client.fetch_raw(fetch).await.map(drop).map_err(|error| error_text(&error))
        }
        "describe" => client.describe_topic(&shared.topic).await.map(drop).map_err(|error| error_text(&error)),
        _ => {
            let control = Control::with_token(&shared.setup, token);
            let altered = control.alter(node, &shared.topic, super::control::RETENTION_MS + 1).await;
            altered.map_err(|failure| failure.error)
        }
    };
    match outcome {
        Ok(()) => (Kind::Ok, None),
        Err(error) if is_rejection(&error) && !error.starts_with("TIMED_OUT") => (Kind::Fail, Some(error)),
        // Any other error says nothing about the token.
        Err(error) => (Kind::Info, Some(error)),
    }
}

/// Unix seconds on the clock that the tokens are issued by.
fn seconds_now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

async fn publish(shared: &Shared, client: &Client) -> Result<(), Error> {
    let options = ProducerOptions { partition: Some(0), ..ProducerOptions::default() };
    let producer = client.producer(&shared.topic, options).await?;
    producer.publish(NewEvent::new("must be rejected")).await.map(drop)
}

/// A token for another tenant gets "not found", so that counts as a rejection too.
fn is_rejection(error: &str) -> bool {
    ["AUTHENTICATION_FAILED", "AUTHORIZATION_DENIED", "TARGET_NOT_FOUND"].iter().any(|code| error.contains(code))
}
