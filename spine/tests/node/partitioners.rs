//! Topics that partition keys as Kafka clients do.

use arqon_proto::{BatchBuilder, Compression, JOB_ID_HEADER, Record, wire};
use arqon_test_cluster::{Cluster, authorized, batch};

#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_another_partitioner_cannot_write_keys_or_job_ids_to_several_partitions() {
    let cluster = Cluster::start(1).await;
    for (name, partitions) in [("one.jobs", 1), ("two.jobs", 2)] {
        let name = name.into();
        let partitioner = wire::Partitioner::Murmur2.into();
        let config = wire::TopicConfig { name, partitions, partitioner, retention_ms: 3_600_000, ..Default::default() };
        let request = authorized(wire::CreateTopicRequest { config: Some(config) }, &cluster.admin());
        cluster.control(0).await.create_topic(request).await.unwrap();
    }
    let mut old = cluster.connect(0, &cluster.admin()).await;
    old.produce("two.jobs", 0, batch(&["no key"])).await.unwrap();
    let with_id = Record { headers: vec![(JOB_ID_HEADER.into(), "a".into())], ..Default::default() };
    for record in [Record { key: "a".into(), ..Default::default() }, with_id] {
        let mut builder = BatchBuilder::default();
        builder.push(&record).unwrap();
        let batch = builder.build(Compression::None, None);
        old.produce("one.jobs", 0, batch.clone()).await.unwrap();
        let refusal = old.produce("two.jobs", 0, batch).await.unwrap_err();
        assert_eq!((refusal.code(), refusal.field.as_str()), (wire::ErrorCode::ValidationError, "partitioner"));
    }
    cluster.shutdown().await;
}
