//! Writes that a node makes to a partition led by any node: results, dead letters, verdicts and circuit outputs.

use std::time::Duration;

use arqon_proto::{Batch, DecodeError, GroupId, Offset, wire};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, malformed, not_leader},
    panics::catch_panic,
    peer::{
        Opaque, call, call_bulk,
        requests::{Derive, Outputs, RoutedProduce},
        rpc_error,
    },
    state::{OutOfSequence, Predecessor},
};
use arqon_spine_metadata::Topic;
use arqon_spine_partition::Derived;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::time::{Instant, sleep};
use wire::{derive_answer::Answer, frame::Body};

use super::{Router, placement};

/// Timeout for finding a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

const LEADER_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Sends an edge's outputs to the current leader of the target partition.
pub async fn derive(
    router: &Router,
    tenant: &str,
    target: &wire::EdgeTarget,
    partition: u32,
    before: Predecessor,
    batch: Batch,
) -> Result<Derived, Error> {
    let topic = router.topic_of(tenant, &target.topic)?;
    if topic.uuid() != target.topic_id {
        return Err(error(ErrorKind::TopicRecreated, format!("topic {:?} was deleted and re-created", target.topic)));
    }
    let placement = placement(&topic, partition)?;
    router.require_running(placement).map_err(Error::retryable)?;
    let leader = router.leader(placement).ok_or_else(|| not_leader(None))?;
    let request = wire::DeriveRequest {
        group: placement.group,
        previous: before.previous,
        first: before.is_first,
        partition_count: target.partition_count,
    };
    let outputs = Outputs { request, batch };
    let response = if leader == router.node {
        derive_here(router, outputs).await
    } else {
        call_bulk::<Derive>(&router.host, leader, &outputs).await.map_err(rpc_error)?
    };
    Ok(match response.answer.ok_or_else(|| malformed(leader))? {
        Answer::Written(offset) => Derived::Written(Offset(offset)),
        Answer::Known(next) => Derived::Rejected(OutOfSequence::Known(next)),
        Answer::Lost(next) => Derived::Rejected(OutOfSequence::Lost(next)),
        Answer::Differs(next) => Derived::Rejected(OutOfSequence::Differs(next)),
        Answer::Closed(_) => Derived::Rejected(OutOfSequence::Closed),
        Answer::Error(error) => return Err(error.into()),
    })
}

/// Writes outputs of an edge to a partition that is led here.
pub async fn derive_here(router: &Router, Outputs { request, batch }: Outputs) -> wire::DeriveAnswer {
    let before = Predecessor { previous: request.previous, is_first: request.first };
    let derived = match router.replicas.get(GroupId(request.group)) {
        Some(partition) => {
            let write = async {
                partition.require_partition_count(request.partition_count)?;
                partition.derive(before, batch).await
            };
            catch_panic(write).await
        }
        None => Err(not_leader(None)),
    };
    let answer = match derived {
        Ok(Derived::Written(offset)) => Answer::Written(offset.0),
        Ok(Derived::Rejected(OutOfSequence::Known(next))) => Answer::Known(next),
        Ok(Derived::Rejected(OutOfSequence::Lost(next))) => Answer::Lost(next),
        Ok(Derived::Rejected(OutOfSequence::Differs(next))) => Answer::Differs(next),
        Ok(Derived::Rejected(OutOfSequence::Closed)) => Answer::Closed(true),
        Err(error) => Answer::Error(error.into()),
    };
    wire::DeriveAnswer { answer: Some(answer) }
}

/// Writes a batch forwarded by another node to a partition that this node leads.
///
/// # Errors
/// The request is malformed.
pub async fn produce_here(router: &Router, request: Opaque) -> Result<Opaque, DecodeError> {
    let (tenant, request, batch) = decode_produce(request.0)?;
    let produced = async {
        let topic = router.topic_of(&tenant, &request.topic)?;
        let partition = router.local_partition(&topic, request.partition)?;
        partition.produce(request, batch).await
    };
    let body = match catch_panic(produced).await.map_err(Error::retryable) {
        Ok(produced) => Body::Produced(produced),
        Err(error) => Body::Error(error.into()),
    };
    wire::Frame { request_id: 0, body: Some(body) }.to_wire(0, 0).map(Opaque)
}

/// Produces on the current leader, following at most one leader change.
pub async fn produce_anywhere(
    router: &Router,
    tenant: String,
    request: wire::Produce,
    batch: Batch,
) -> Result<wire::Produced, Error> {
    let topic = router.topic_of(&tenant, &request.topic)?;
    let deadline = Instant::now() + LEADER_TIMEOUT;
    loop {
        let response = catch_panic(produce_once(router, &tenant, &topic, &request, &batch)).await;
        let is_late = Instant::now() >= deadline;
        match response {
            Err(Error { kind: ErrorKind::NotLeader(_), .. }) if !is_late => sleep(LEADER_RETRY_DELAY).await,
            response => return response.map_err(Error::retryable),
        }
    }
}

async fn produce_once(
    router: &Router,
    tenant: &str,
    topic: &Topic,
    request: &wire::Produce,
    batch: &Batch,
) -> Result<wire::Produced, Error> {
    let placement = placement(topic, request.partition)?;
    router.require_running(placement)?;
    // A request to an unreachable leader would end with an unknown outcome. Wait for the next leader instead.
    let Some(leader) = router.leader(placement).filter(|leader| router.host.peer_reachable(*leader)) else {
        return Err(not_leader(None));
    };
    if leader == router.node {
        return router.local_partition(topic, request.partition)?.produce(request.clone(), batch.clone()).await;
    }
    let request = Opaque(encode_produce(tenant, request, batch)?);
    let response = call::<RoutedProduce>(&router.host, leader, &request).await.map_err(rpc_error)?;
    match wire::Frame::from_wire(response.0).map_err(|_| malformed(leader))?.0.body {
        Some(Body::Produced(produced)) => Ok(produced),
        Some(Body::Error(error)) => Err(error.into()),
        _ => Err(malformed(leader)),
    }
}

// Layout: tenant size (2 bytes) | tenant | request frame | batch
fn encode_produce(tenant: &str, request: &wire::Produce, batch: &Batch) -> Result<Bytes, Error> {
    let frame = wire::Frame { request_id: 0, body: Some(Body::Produce(request.clone())) };
    let too_large = |cause: DecodeError| error(ErrorKind::Invalid, cause);
    let head = frame.to_wire(0, batch.header.batch_size()).map_err(too_large)?;
    let mut out = BytesMut::with_capacity(2 + tenant.len() + head.len() + batch.header.batch_size());
    out.put_u16_le(tenant.len() as u16);
    out.extend_from_slice(tenant.as_bytes());
    out.extend_from_slice(&head);
    batch.encode_into(&mut out);
    Ok(out.freeze())
}

fn decode_produce(mut body: Bytes) -> Result<(String, wire::Produce, Batch), DecodeError> {
    use DecodeError::{Protobuf, Text, Truncated};
    let have = body.len();
    let cut = |need| Truncated { what: "forwarded produce", need, have };
    if have < 2 {
        return Err(cut(2));
    }
    let tenant_size = usize::from(body.get_u16_le());
    if body.len() < tenant_size {
        return Err(cut(2 + tenant_size));
    }
    let tenant = String::from_utf8(body.split_to(tenant_size).into()).map_err(|_| Text { field: "tenant" })?;
    let (frame, mut rest) = wire::Frame::from_wire(body)?;
    let Some(Body::Produce(request)) = frame.body else {
        return Err(Protobuf { what: "forwarded produce" });
    };
    let batch = Batch::split_from(&mut rest)?;
    Ok((tenant, request, batch))
}
