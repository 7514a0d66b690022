//! The program of docs/guides/rust.md: `orders publish`, `read` or `work`, with the exports that `arqon up` prints.

use std::env::{args, var};

use arqon_sdk::{Client, ConsumerOptions, NewEvent, Options, ProducerOptions, TopicOptions, WorkerOptions};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(Options::new([var("ARQON_SERVER")?], var("ARQON_TOKEN")?)).await?;
    match args().nth(1).as_deref() {
        Some("publish") => publish(&client).await?,
        Some("read") => read(&client).await?,
        Some("work") => work(&client).await?,
        _ => return Err("usage: orders publish|read|work".into()),
    }
    Ok(())
}

pub async fn publish(client: &Client) -> Result<(), arqon_sdk::Error> {
    client.create_topic("orders.jobs", TopicOptions::default()).await?;
    let producer = client.producer("orders.jobs", ProducerOptions::default()).await?;
    let receipt = producer.publish(NewEvent::new("two cups").key("ada")).await?;
    println!("order {} is fsynced on a quorum", receipt.offset);
    Ok(())
}

pub async fn work(client: &Client) -> Result<(), arqon_sdk::Error> {
    let mut worker = client.worker("orders.jobs", WorkerOptions::default()).await?;
    while let Some(job) = worker.next().await? {
        let done = job.event.payload.to_ascii_uppercase();
        job.finish(NewEvent::new(done)).await?;
    }
    Ok(())
}

pub async fn read(client: &Client) -> Result<(), arqon_sdk::Error> {
    let mut results = client.consumer("orders.results", ConsumerOptions::default()).await?;
    while let Some(event) = results.next().await? {
        println!("{}: {}", event.offset, String::from_utf8_lossy(&event.payload));
    }
    Ok(())
}
