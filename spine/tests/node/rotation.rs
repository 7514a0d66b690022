//! Rolling rotation of the cluster secret, signing keys, certificates and the CA, as described in
//! docs/operating/certificates.md, while clients publish, consume and work.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{
    collections::HashSet,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use arqon_proto::{TokenAlgorithm, TokenKeyPair, TokenSigner};
use arqon_sdk::{Client, ConsumerOptions, Credentials, From, NewEvent, Options, ProducerOptions, WorkerOptions};
use arqon_spine::{AuthKey, Config};
use arqon_test_cluster::{Certificates, Cluster, TIMEOUT, until};
use bytes::Bytes;
use tokio::time::timeout;

/// The clients' token file and CA file.
struct Files {
    token: PathBuf,
    ca: PathBuf,
}

impl Files {
    async fn client(&self, cluster: &Cluster) -> Client {
        let servers = cluster.addresses.iter().map(|at| at.client.to_string());
        let mut options = Options::new(servers, "");
        options.request_timeout = TIMEOUT;
        Client::connect_with(options, Credentials::token_file(&self.token).ca_file(&self.ca)).await.unwrap()
    }
}

fn write(path: &Path, text: &str) {
    // Replace the file atomically, so that no client reads half of it.
    let next = path.with_extension("next");
    std::fs::write(&next, text).unwrap();
    std::fs::rename(next, path).unwrap();
}

/// One rolling restart: each node is changed once it is safe to stop, and must be ready before the next.
async fn each_node(cluster: &mut Cluster, change: impl Fn(&mut Config)) {
    for index in 0..cluster.configs.len() {
        until("the node may stop", async || cluster.get(index, "/may-stop").await.0 == 200).await;
        cluster.stop(index).await;
        change(&mut cluster.configs[index]);
        cluster.restart(index).await;
        until("the node is ready", async || cluster.get(index, "/readyz").await.0 == 200).await;
    }
}

/// Publishes numbers until `stop` is set, and returns their count.
async fn publish(client: Client, topic: &'static str, stop: Arc<AtomicBool>) -> usize {
    let producer = client.producer(topic, ProducerOptions::default()).await.unwrap();
    let mut count = 0;
    while !stop.load(Ordering::Relaxed) {
        producer.publish(NewEvent::new(count.to_string())).await.unwrap();
        count += 1;
    }
    producer.publish(NewEvent::new("end")).await.unwrap();
    count
}

/// Consumes `topic` up to the "end" event.
async fn read(client: Client, topic: &'static str) -> Vec<String> {
    let options = ConsumerOptions { from: From::Earliest, ..Default::default() };
    let mut consumer = client.consumer(topic, options).await.unwrap();
    let mut read = Vec::new();
    loop {
        let event = consumer.next().await.unwrap().unwrap();
        match std::str::from_utf8(&event.payload).unwrap() {
            "end" => return read,
            text => read.push(text.to_owned()),
        }
    }
}

/// Gives each job its own payload as its result.
async fn work(client: Client) {
    let options = WorkerOptions { group: "g".into(), ..WorkerOptions::default() };
    let mut worker = client.worker("x.jobs", options).await.unwrap();
    loop {
        let job = worker.next().await.unwrap().unwrap();
        job.complete("x.results", NewEvent::new(job.event.payload.clone())).await.unwrap();
    }
}

/// All results so far.
async fn results(client: &Client) -> Vec<Bytes> {
    let options = ConsumerOptions { from: From::Earliest, stop_at_end: true, ..Default::default() };
    let mut consumer = client.consumer("x.results", options).await.unwrap();
    let mut results = Vec::new();
    while let Some(event) = consumer.next().await.unwrap() {
        results.push(event.payload);
    }
    results
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_certificates_rotate_without_interrupting_clients() {
    let old = Certificates::generate();
    let new = old.replacement();
    let mut cluster = Cluster::start_with(3, Some(&old)).await;
    for topic in ["events", "x.jobs"] {
        cluster.create(0, topic, 1).await.unwrap();
    }
    let folder = tempfile::tempdir().unwrap();
    let files = Files { token: folder.path().join("token"), ca: folder.path().join("ca.pem") };
    write(&files.token, &cluster.admin());
    write(&files.ca, &old.ca);

    let stop = Arc::new(AtomicBool::new(false));
    let events = tokio::spawn(publish(files.client(&cluster).await, "events", stop.clone()));
    let jobs = tokio::spawn(publish(files.client(&cluster).await, "x.jobs", stop.clone()));
    let reader = tokio::spawn(read(files.client(&cluster).await, "events"));
    let worker = tokio::spawn(work(files.client(&cluster).await));

    // Clients and nodes trust both CAs, and the nodes accept both keys and both secrets.
    let old_secret = folder.path().join("old.secret");
    let new_secret = folder.path().join("new.secret");
    write(&old_secret, &cluster.configs[0].cluster_secret.as_ref().unwrap().0);
    write(&new_secret, "another secret of at least 32 bytes");
    let both = folder.path().join("both.pem");
    write(&both, &format!("{}{}", old.ca, new.ca));
    write(&files.ca, &format!("{}{}", old.ca, new.ca));
    let pair = TokenKeyPair::generate().unwrap();
    let public_key_file = folder.path().join("new.pub.pem");
    write(&public_key_file, &pair.public_key_pem);
    let key = AuthKey { kid: None, algorithm: TokenAlgorithm::EdDSA, public_key_file };
    each_node(&mut cluster, |config| {
        config.tls.as_mut().unwrap().ca_file.clone_from(&both);
        config.auth.keys.push(key.clone());
        config.cluster_secret_alternate_file = Some(new_secret.clone());
    })
    .await;

    // Tokens are signed with the new key, and the nodes present the new secret and certificates from the new CA.
    let signer = TokenSigner::from_pem(TokenAlgorithm::EdDSA, None, pair.private_key_pem.as_bytes()).unwrap();
    cluster.signer = Arc::new(signer);
    write(&files.token, &cluster.admin());
    let certificates = new.write(folder.path(), "new");
    each_node(&mut cluster, |config| {
        let tls = config.tls.as_mut().unwrap();
        tls.certificate_file.clone_from(&certificates.certificate_file);
        tls.key_file.clone_from(&certificates.key_file);
        (config.cluster_secret, config.cluster_secret_file) = (None, Some(new_secret.clone()));
        config.cluster_secret_alternate_file = Some(old_secret.clone());
    })
    .await;

    // Remove the old key, secret and CA.
    write(&files.ca, &new.ca);
    each_node(&mut cluster, |config| {
        config.tls.as_mut().unwrap().ca_file.clone_from(&certificates.ca_file);
        config.auth.keys.remove(0);
        config.cluster_secret_alternate_file = None;
    })
    .await;

    stop.store(true, Ordering::Relaxed);
    let in_time = "all clients finish";
    let count = timeout(TIMEOUT, events).await.expect(in_time).unwrap();
    let read_all = timeout(TIMEOUT, reader).await.expect(in_time).unwrap();
    assert!(count > 0 && read_all == (0..count).map(|number| number.to_string()).collect::<Vec<_>>(), "of {count}");
    let count = timeout(TIMEOUT, jobs).await.expect(in_time).unwrap();
    // The last one is the job that says "end".
    let job_count = count + 1;
    let client = files.client(&cluster).await;
    let is_all_done = async || results(&client).await.len() >= job_count;
    until("each job has its result", is_all_done).await;
    assert!(!worker.is_finished());
    worker.abort();
    let results = results(&client).await;
    assert_eq!((results.len(), results.iter().collect::<HashSet<_>>().len()), (job_count, job_count));
    cluster.ca = Some(new.ca.into_bytes());
    cluster.shutdown().await;
}
