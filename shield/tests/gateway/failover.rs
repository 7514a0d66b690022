//! A client leaves a frozen Shield, and stays with one that applies backpressure.

use std::time::Duration;

use arqon_proto::{BatchBuilder, Compression, Record, encode_frame, wire};
use arqon_sdk::{Client, NewEvent, Options, Producer, ProducerOptions};
use arqon_test_support::fake::{Fault, Kind};
use bytes::BytesMut;
use futures_util::{SinkExt, StreamExt};
use tokio::{
    io::{AsyncWriteExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::watch,
    time::timeout,
};
use tokio_tungstenite::tungstenite::Message;
use wire::frame::Body;

use super::{Gateway, TIMEOUT, describe, send};

const ALL: usize = usize::MAX;

/// Another address of the Shield, whose connections can be stalled.
struct Proxy {
    url: String,
    /// This many connections, from the first on, pass no bytes.
    stalled_count: watch::Sender<usize>,
    accepted_count: watch::Receiver<usize>,
}

impl Proxy {
    async fn start(gateway: &Gateway, stalled_count: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("ws://{}/v1/ws", listener.local_addr().unwrap());
        let shield = gateway.shield.address();
        let (stalled_count, stalled) = watch::channel(stalled_count);
        let (accepted, accepted_count) = watch::channel(0_usize);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let index = *accepted.borrow();
                accepted.send_replace(index + 1);
                let server = TcpStream::connect(shield).await.unwrap();
                tokio::spawn(forward(client, server, index, stalled.clone()));
            }
        });
        Self { url, stalled_count, accepted_count }
    }
}

async fn forward(mut client: TcpStream, mut server: TcpStream, index: usize, mut stalled: watch::Receiver<usize>) {
    let mut copy = Box::pin(copy_bidirectional(&mut client, &mut server));
    loop {
        let is_stalled = index < *stalled.borrow_and_update();
        tokio::select! {
            biased;
            changed = stalled.changed() => if changed.is_err() { return },
            _ = &mut copy, if !is_stalled => return,
        }
    }
}

/// A producer that is connected through the first of two proxies. None of its timeouts can expire during a test.
async fn producer(gateway: &Gateway) -> (Producer, Proxy, Proxy) {
    let first = Proxy::start(gateway, 0).await;
    let second = Proxy::start(gateway, ALL).await;
    let hour = Duration::from_secs(3_600);
    let options = Options {
        request_timeout: hour,
        connect_timeout: hour,
        attempt_timeout: hour,
        keepalive: hour,
        ..Options::new([first.url.clone(), second.url.clone()], gateway.token())
    };
    let client = Client::connect(options).await.unwrap();
    let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    producer.publish(NewEvent::new("before")).await.unwrap();
    second.stalled_count.send_replace(0);
    (producer, first, second)
}

#[tokio::test]
async fn frozen_shield_is_left_for_another_address() {
    let gateway = Gateway::start(|_| {}).await;
    let (producer, first, _second) = producer(&gateway).await;
    first.stalled_count.send_replace(ALL);
    timeout(TIMEOUT, producer.publish(NewEvent::new("after"))).await.unwrap().unwrap();
    assert_eq!(gateway.bus.state().payloads("t", 0), ["before", "after"]);
}

#[tokio::test]
async fn silent_shield_is_kept_while_it_responds_to_probes() {
    let gateway = Gateway::start(|_| {}).await;
    let (producer, mut first, _second) = producer(&gateway).await;
    let open_count = *first.accepted_count.borrow();
    first.stalled_count.send_replace(open_count);
    let delivery = producer.send(NewEvent::new("after")).await.unwrap();
    timeout(TIMEOUT, first.accepted_count.wait_for(|count| *count >= open_count + 3)).await.unwrap().unwrap();
    assert_eq!(gateway.bus.state().payloads("t", 0), ["before"]);
    first.stalled_count.send_replace(0);
    timeout(TIMEOUT, delivery).await.unwrap().unwrap();
}

#[tokio::test]
async fn shield_sends_heartbeats_while_it_does_not_read() {
    let gateway = Gateway::start(|limits| limits.requests = 1).await;
    gateway.bus.faults(Kind::Produce, [Some(Fault::Ignored), Some(Fault::Ignored), Some(Fault::Ignored)]);
    let mut socket = gateway.open().await;
    let mut batch = BatchBuilder::new();
    batch.push(&Record { payload: "event".into(), ..Default::default() }).unwrap();
    let batch = batch.build(Compression::None, None);
    let produce = Body::Produce(wire::Produce { topic: "t".into(), ..Default::default() });
    let produce = wire::Frame { request_id: 1, body: Some(produce) };
    let mut message = BytesMut::from(&encode_frame(&produce, batch.header.batch_size()).unwrap()[..]);
    batch.encode_into(&mut message);
    socket.feed(Message::Binary(message.freeze())).await.unwrap();
    send(&mut socket, 2, describe()).await;
    let received = timeout(TIMEOUT, socket.next()).await.unwrap();
    assert!(matches!(received, Some(Ok(Message::Pong(_)))), "{received:?}");
}

#[tokio::test]
async fn shield_sends_heartbeats_while_a_message_arrives_slowly() {
    let gateway = Gateway::start(|_| {}).await;
    let mut socket = gateway.open().await;
    // The header of a masked binary frame of 65,535 bytes.
    socket.get_mut().write_all(&[0x82, 0xfe, 0xff, 0xff, 0, 0, 0, 0]).await.unwrap();
    let received = loop {
        socket.get_mut().write_all(&[0]).await.unwrap();
        if let Ok(received) = timeout(Duration::from_millis(50), socket.next()).await {
            break received;
        }
    };
    assert!(matches!(received, Some(Ok(Message::Pong(_)))), "{received:?}");
}
