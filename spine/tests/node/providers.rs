//! Tokens from an identity provider, whose keys the nodes fetch, share and store.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{
    sync::{Arc, Mutex},
    time::Instant,
};

use arqon_proto::{Issuer, wire};
use arqon_spine::{Extensions, Node, Providers};
use arqon_test_cluster::{Client, Cluster, authorized, now_seconds, until};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use futures_util::future::{BoxFuture, join_all};
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::json;
use wire::frame::Body;

const URL: &str = "https://id.example";

/// An identity provider whose keys are numbered.
struct Provider {
    keys: Mutex<Vec<Ed25519KeyPair>>,
    is_down: Mutex<bool>,
    /// The indexes of the nodes that have fetched the keys.
    fetched_by: Mutex<Vec<usize>>,
}

impl Provider {
    fn new() -> Arc<Self> {
        let provider = Self { keys: Mutex::default(), is_down: false.into(), fetched_by: Mutex::default() };
        provider.rotate();
        Arc::new(provider)
    }

    fn rotate(&self) {
        let pkcs8 = Ed25519KeyPair::generate_pkcs8(&ring::rand::SystemRandom::new()).unwrap();
        self.keys.lock().unwrap().push(Ed25519KeyPair::from_pkcs8(pkcs8.as_ref()).unwrap());
    }

    /// Signed with the newest key.
    fn token(&self) -> String {
        let keys = self.keys.lock().unwrap();
        let header = json!({"alg": "EdDSA", "kid": keys.len().to_string()});
        let iat = now_seconds();
        let exp = now_seconds() + 600;
        let claims = json!({"iss": URL, "aud": "arqonbus", "sub": "ada", "iat": iat, "exp": exp,
                            "groups": ["readers"]});
        let [header, claims] = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let message = format!("{header}.{claims}");
        let signature = URL_SAFE_NO_PAD.encode(keys.last().unwrap().sign(message.as_bytes()));
        format!("{message}.{signature}")
    }
}

/// One node's connection to the provider.
struct ProviderLink(usize, Arc<Provider>);

impl Providers for ProviderLink {
    fn keys(&self, issuer: Arc<Issuer>) -> BoxFuture<'static, Result<Vec<u8>, String>> {
        assert_eq!(issuer.issuer, URL);
        let Self(node, provider) = self;
        provider.fetched_by.lock().unwrap().push(*node);
        let jwk = |(index, pair): (usize, &Ed25519KeyPair)| {
            let x = URL_SAFE_NO_PAD.encode(pair.public_key());
            json!({"kty": "OKP", "crv": "Ed25519", "kid": (index + 1).to_string(), "x": x})
        };
        let keys: Vec<_> = provider.keys.lock().unwrap().iter().enumerate().map(jwk).collect();
        let response = match *provider.is_down.lock().unwrap() {
            true => Err("connection refused".to_owned()),
            false => Ok(json!({ "keys": keys }).to_string().into_bytes()),
        };
        Box::pin(async move { response })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_fetches_the_keys_of_a_provider_for_all_nodes() {
    let issuer: Issuer = serde_json::from_value(json!({
        "issuer": URL, "tenant": "acme", "permission_claims": ["groups"], "grants": {"readers": ["read:*"]},
    }))
    .unwrap();
    let mut cluster = Cluster::start_tuned(3, |config| config.auth.issuers = vec![issuer.clone()]).await;
    let provider = Provider::new();
    let restart = async |cluster: &mut Cluster, index: usize| {
        cluster.stop(index).await;
        let link = Arc::new(ProviderLink(index, provider.clone()));
        let extensions = Extensions { providers: Some(link), ..Extensions::default() };
        cluster.nodes[index] = Some(Node::start_extended(cluster.configs[index].clone(), extensions).await.unwrap());
    };
    for index in 0..3 {
        restart(&mut cluster, index).await;
    }
    let began = Instant::now();
    let shield = cluster.token("acme", &["shield:cluster"]);
    for index in 0..3 {
        // Poll the keys the way a Shield does.
        let mut client = cluster.connect(index, &shield).await;
        until("a node knows the key", async || {
            let watch = wire::WatchIdentity::default();
            let response = client.request(Body::WatchIdentity(watch), &[]).await;
            // A node that is still starting returns OVERLOADED.
            matches!(response, Ok((Body::Identity(identity), _)) if identity.issuers[0].keys.is_some())
        })
        .await;
        cluster.connect(index, &provider.token()).await;
    }
    let fetched_by = provider.fetched_by.lock().unwrap().clone();
    let leader = fetched_by[0];
    assert!(fetched_by.iter().all(|node| *node == leader), "only the leader asks: {fetched_by:?}");

    // A new key is fetched when a client presents it, even to a follower.
    provider.rotate();
    let follower = (leader + 1) % 3;
    let address = cluster.addresses[follower].client;
    let mut connected = cluster.connect(follower, &provider.token()).await;
    // The first token with a new key is also accepted by the control plane, and as a token renewal.
    provider.rotate();
    let request = authorized(wire::ListTopicsRequest {}, &provider.token());
    cluster.control(follower).await.list_topics(request).await.unwrap();
    provider.rotate();
    let hello = wire::Hello { token: provider.token(), ..Default::default() };
    connected.request(Body::Hello(hello), &[]).await.unwrap();

    // A node restarts while the provider is down.
    *provider.is_down.lock().unwrap() = true;
    restart(&mut cluster, follower).await;
    let is_accepted = async || Client::connect(address, &provider.token()).await.is_ok();
    until("the restarted node knows the keys", is_accepted).await;

    // Fetches for unknown keys are rate-limited.
    let count = provider.fetched_by.lock().unwrap().len();
    provider.rotate();
    let token = provider.token();
    join_all((0..3).map(async |_| {
        let error = Client::connect(address, &token).await.err().unwrap();
        assert!(error.message.contains("unknown key"), "{}", error.message);
    }))
    .await;
    let minutes = began.elapsed().as_secs() as usize / 60;
    assert!(provider.fetched_by.lock().unwrap().len() <= count + 2 + minutes);
    cluster.shutdown().await;
}
