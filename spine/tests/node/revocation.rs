//! Token revocation.

use std::io;

use arqon_proto::{Claims, wire};
use arqon_storage::Operation;
use arqon_test_cluster::{Client, Cluster, TIMEOUT, authorized, now_seconds, until};
use tokio::time::timeout;
use tonic::Code;
use wire::{ErrorCode, frame::Body};

fn by_subject(subject: &str, tenant: &str) -> wire::RevokeTokensRequest {
    wire::RevokeTokensRequest { subject: subject.into(), tenant: tenant.into(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_token_ends_its_connections_on_every_node() {
    let cluster = Cluster::start(3).await;
    let mint = |claims: &Claims, id: &str| cluster.signer.mint_with_id(claims, id).unwrap();
    let ada = Claims { sub: "ada".into(), ..cluster.claims("acme", &["subscribe:*"]) };
    let one = mint(&ada, "1");
    let two = mint(&ada, "2");
    let mut ended = Vec::new();
    for index in 0..3 {
        ended.push(cluster.connect(index, &one).await);
    }
    let mut other = cluster.connect(0, &two).await;
    let mut control = cluster.control(1).await;
    let request = wire::RevokeTokensRequest { id: "1".into(), ..Default::default() };
    control.revoke_tokens(authorized(request, &cluster.admin())).await.unwrap();
    for client in &mut ended {
        let (id, last) = timeout(TIMEOUT, client.receive()).await.unwrap().unwrap();
        let last = last.unwrap_err();
        assert_eq!((id, last.code(), last.exact()), (0, ErrorCode::AuthenticationFailed, ErrorCode::TokenRevoked));
        assert!(client.receive().await.is_none(), "closed");
    }
    for address in &cluster.addresses {
        let error = Client::connect(address.client, &one).await.err().unwrap();
        assert_eq!(error.exact(), ErrorCode::TokenRevoked);
    }
    // The revoked token cannot renew a session either.
    let hello = wire::Hello { version: 1, token: one.clone(), ..Default::default() };
    let error = other.request(Body::Hello(hello), &[]).await.unwrap_err();
    assert_eq!(error.exact(), ErrorCode::TokenRevoked);
    other.request(Body::Ping(wire::Ping {}), &[]).await.unwrap();

    let request = wire::RestoreTokensRequest { id: "1".into(), ..Default::default() };
    control.restore_tokens(authorized(request, &cluster.admin())).await.unwrap();
    let address = cluster.addresses[2].client;
    until("the restored token is accepted", async || Client::connect(address, &one).await.is_ok()).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revoking_a_subject_that_no_node_has_seen_gives_a_warning() {
    let cluster = Cluster::start(3).await;
    let ada = Claims { sub: "ada".into(), ..cluster.claims("acme", &[]) };
    cluster.connect(2, &cluster.signer.mint(&ada).unwrap()).await;
    for (subject, warns) in [("ada", false), ("adda", true)] {
        let request = authorized(by_subject(subject, ""), &cluster.admin());
        let response = cluster.control(0).await.revoke_tokens(request).await.unwrap();
        assert_eq!(response.metadata().contains_key("arqonbus-warning"), warns, "{subject}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_without_a_tenant_fails_if_it_misses_a_token_of_another_tenant() {
    let cluster = Cluster::start(3).await;
    let ada = Claims { sub: "ada".into(), ..cluster.claims("shop", &[]) };
    cluster.connect(2, &cluster.signer.mint(&ada).unwrap()).await;
    let administrator = cluster.signer.mint(&cluster.claims("ops", &["admin:cluster"])).unwrap();
    let revoke = async |tenant: &str, token: &str| {
        cluster.control(0).await.revoke_tokens(authorized(by_subject("ada", tenant), token)).await
    };
    let refusal = revoke("", &administrator).await.unwrap_err();
    assert!(refusal.message().contains("repeat the command with --tenant"), "{refusal}");
    revoke("ops", &administrator).await.expect("the tenant is explicit");
    let of_one_tenant = Claims { role: "admin".into(), ..cluster.claims("acme", &[]) };
    revoke("", &cluster.signer.mint(&of_one_tenant).unwrap()).await.expect("it learns nothing about other tenants");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_is_kept_until_its_tokens_expire() {
    let cluster = Cluster::start(1).await;
    let mut control = cluster.control(0).await;
    let in_two_years = now_seconds() + 731 * 24 * 3_600;
    for (subject, until) in [("ada", in_two_years), ("bob", u64::MAX)] {
        let request = wire::RevokeTokensRequest { until, ..by_subject(subject, "") };
        control.revoke_tokens(authorized(request, &cluster.admin())).await.unwrap();
    }
    let request = authorized(wire::ListRevocationsRequest::default(), &cluster.admin());
    let listed = control.list_revocations(request).await.unwrap().into_inner().revocations;
    let end_of_9999 = 253_402_300_799;
    assert_eq!(Vec::from_iter(listed.iter().map(|revocation| revocation.until)), [in_two_years, end_of_9999]);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn administrators_revoke_tokens_of_their_tenant() {
    let cluster = Cluster::start(1).await;
    let mut control = cluster.control(0).await;
    let denied = async |tenant: &str, token: &str| {
        let request = authorized(by_subject("ada", tenant), token);
        cluster.control(0).await.revoke_tokens(request).await.map_err(|status| status.code())
    };
    assert_eq!(denied("", &cluster.token("acme", &["admin:*"])).await.unwrap_err(), Code::PermissionDenied);
    assert_eq!(denied("other", &cluster.admin()).await.unwrap_err(), Code::PermissionDenied);
    assert!(denied("other", &cluster.operator()).await.is_ok());
    assert_eq!(denied("a b", &cluster.operator()).await.unwrap_err(), Code::InvalidArgument);
    control.revoke_tokens(authorized(by_subject("ada", ""), &cluster.admin())).await.unwrap();
    let list = async |tenant: &str| {
        let request = wire::ListRevocationsRequest { tenant: tenant.into() };
        let listed = cluster.control(0).await.list_revocations(authorized(request, &cluster.operator())).await;
        listed.unwrap().into_inner().revocations
    };
    let known = list("acme").await;
    assert_eq!(known.len(), 1);
    assert_eq!((&*known[0].subject, &*known[0].revoked_by, &*known[0].tenant), ("ada", "test", "acme"));
    assert_eq!(list("other").await.len(), 1);
    assert_eq!(list("nobody").await.len(), 0);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_metadata_replica_has_stopped_rejects_revoked_tokens_and_gives_up_leadership() {
    let cluster = Cluster::start_on_faulty_disks(3).await;
    let token = cluster.signer.mint_with_id(&cluster.claims("acme", &["subscribe:*"]), "1").unwrap();
    cluster.create(0, "events", 1).await.unwrap();
    let failed = cluster.leader_of(0, "events", 0).await;
    let healthy = (failed + 1) % 3;
    let revoke = async |id: &str| {
        let request = wire::RevokeTokensRequest { id: id.into(), ..Default::default() };
        cluster.control(healthy).await.revoke_tokens(authorized(request, &cluster.admin())).await.is_ok()
    };
    // Each failure closes the next log that is flushed, and the topic is idle.
    until("the metadata replica has stopped", async || {
        cluster.disks[failed].fail(Operation::Sync, 0, io::ErrorKind::Other);
        revoke("another").await;
        let status = cluster.status(healthy).await;
        status.nodes[failed].problems.iter().any(|line| line.contains("the metadata group has stopped"))
    })
    .await;
    cluster.disks[failed].heal();

    until("the token is revoked", async || revoke("1").await).await;
    let connect = async || Client::connect(cluster.addresses[failed].client, &token).await;
    until("it is rejected", async || connect().await.is_err_and(|error| error.exact() == ErrorCode::TokenRevoked))
        .await;
    until("the leader has moved", async || cluster.leader_of(healthy, "events", 0).await != failed).await;
    cluster.shutdown().await;
}
