import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicLongArray;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import org.HdrHistogram.Histogram;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The Kafka side of `arqon-bench kafka`. Its arguments are the brokers' addresses and their number.
 *
 * <p>It reads one command per line, and answers `ok MESSAGES NANOSECONDS P50_US P99_US` or an error:
 *
 * <pre>
 * ready
 * create TOPIC PARTITIONS FSYNC
 * delete TOPIC
 * leader TOPIC (answers with the broker id of the first partition as MESSAGES)
 * send TOPIC
 * publish TOPIC SIZE LINGER_MS BATCH_SIZE MILLISECONDS WINDOW COUNT_MAX KEYED
 * consume TOPIC SIZE LINGER_MS BATCH_SIZE MILLISECONDS RATE
 * </pre>
 */
public final class Client {
    private static final String DONE = "ok 0 0 0 0";
    private static final long MILLISECOND = 1_000_000;
    private static final long TIMEOUT = 60_000 * MILLISECOND;
    /** A sender that is further behind schedule than this has stalled, and the stall counts as latency. */
    private static final long STALL_THRESHOLD = 2 * MILLISECOND;
    private static final int POOL_SIZE = 1 << 20;

    private final String servers;
    private final int brokerCount;
    private final Admin admin;
    private final Map<String, Integer> partitionCounts = new HashMap<>();
    /** Random bytes that payloads are cut from. */
    private final byte[] pool = new byte[2 * POOL_SIZE];
    /** The producer of `send`, which has the default settings. */
    private KafkaProducer<byte[], byte[]> sender;

    /** The parameters that `publish` and `consume` share. Times are in nanoseconds. */
    private record Round(String topic, int size, String lingerMs, String batchSize, long time) {
        static Round of(String[] words) {
            long time = Long.parseLong(words[5]) * MILLISECOND;
            return new Round(words[1], Integer.parseInt(words[2]), words[3], words[4], time);
        }
    }

    private Client(String servers, int brokerCount) {
        this.servers = servers;
        this.brokerCount = brokerCount;
        this.admin = Admin.create(config());
        new Random(1).nextBytes(pool);
    }

    public static void main(String[] arguments) throws Exception {
        Client client = new Client(arguments[0], Integer.parseInt(arguments[1]));
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            try {
                System.out.println(client.run(line.split(" ")));
            } catch (Exception error) {
                System.out.println(error.toString().replace('\n', ' '));
            }
        }
        System.exit(0);
    }

    private String run(String[] words) throws Exception {
        switch (words[0]) {
            case "ready" -> await("the brokers", () -> admin.describeCluster().nodes().get().size() == brokerCount);
            case "create" -> create(words[1], Integer.parseInt(words[2]), Boolean.parseBoolean(words[3]));
            case "delete" -> admin.deleteTopics(List.of(words[1])).all().get();
            case "leader" -> {
                var topic = admin.describeTopics(List.of(words[1])).allTopicNames().get().get(words[1]);
                return "ok " + topic.partitions().get(0).leader().id() + " 0 0 0";
            }
            case "send" -> {
                if (sender == null) {
                    sender = new KafkaProducer<>(config(), new ByteArraySerializer(), new ByteArraySerializer());
                }
                sender.send(new ProducerRecord<>(words[1], new byte[1])).get();
            }
            case "publish" -> {
                boolean isKeyed = Boolean.parseBoolean(words[8]);
                return publish(Round.of(words), Integer.parseInt(words[6]), Long.parseLong(words[7]), isKeyed);
            }
            case "consume" -> {
                return consume(Round.of(words), Integer.parseInt(words[6]));
            }
            default -> throw new IllegalArgumentException("unknown command");
        }
        return DONE;
    }

    private Map<String, Object> config() {
        return new HashMap<>(Map.of("bootstrap.servers", servers, "enable.metrics.push", false,
            "send.buffer.bytes", -1, "receive.buffer.bytes", -1));
    }

    /** Polls until `condition` holds. An exception counts as not yet, because brokers learn of a topic one by one. */
    private static void await(String what, java.util.concurrent.Callable<Boolean> condition) throws Exception {
        Exception last = null;
        for (long begin = System.nanoTime(); System.nanoTime() - begin < TIMEOUT; Thread.sleep(50)) {
            try {
                if (condition.call()) {
                    return;
                }
            } catch (java.util.concurrent.ExecutionException error) {
                last = error;
            }
        }
        throw new TimeoutException("waiting for " + what + "; last error: " + last);
    }

    private void create(String topic, int partitions, boolean fsyncs) throws Exception {
        Map<String, String> settings = fsyncs ? Map.of("flush.messages", "1") : Map.of();
        admin.createTopics(List.of(new NewTopic(topic, partitions, (short) brokerCount).configs(settings))).all().get();
        partitionCounts.put(topic, partitions);
        await("the leaders of " + topic, () -> storedCount(topic) == 0);
    }

    private long storedCount(String topic) throws Exception {
        Map<TopicPartition, OffsetSpec> ends = new HashMap<>();
        for (int partition = 0; partition < partitionCounts.get(topic); partition++) {
            ends.put(new TopicPartition(topic, partition), OffsetSpec.latest());
        }
        return admin.listOffsets(ends).all().get().values().stream().mapToLong(end -> end.offset()).sum();
    }

    /** An idempotent producer that has its connections and its id. It has written one message to each partition. */
    private KafkaProducer<byte[], byte[]> producer(Round round) {
        Map<String, Object> config = config();
        config.putAll(Map.of("acks", "all", "linger.ms", round.lingerMs, "batch.size", round.batchSize,
            "buffer.memory", 256 << 20, "max.request.size", 8 << 20));
        var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
        for (int partition = 0; partition < partitionCounts.get(round.topic); partition++) {
            producer.send(new ProducerRecord<>(round.topic, partition, null, new byte[1]));
        }
        producer.flush();
        return producer;
    }

    /** The index, followed by random bytes from a position that depends on it. */
    private byte[] payload(long index, int size) {
        int from = (int) (index * 7_919 % POOL_SIZE);
        return ByteBuffer.allocate(size).order(ByteOrder.LITTLE_ENDIAN).putLong(index).put(pool, from, size - 8).array();
    }

    private static String measured(long count, long time, Histogram latencies) {
        long p50 = latencies.getValueAtPercentile(50);
        return "ok " + count + " " + time + " " + p50 + " " + latencies.getValueAtPercentile(99);
    }

    private String publish(Round round, int window, long countMax, boolean isKeyed) throws Exception {
        try (var producer = producer(round)) {
            long before = storedCount(round.topic);
            // Callbacks run on the producer's one sender thread.
            Histogram latencies = new Histogram(3);
            AtomicReference<Exception> failure = new AtomicReference<>();
            Semaphore slots = new Semaphore(window);
            long begin = System.nanoTime();
            long count = 0;
            for (; count < countMax && System.nanoTime() - begin < round.time; count++) {
                slots.acquire();
                byte[] payload = payload(count, round.size);
                byte[] key = isKeyed ? Arrays.copyOf(payload, 8) : null;
                long sent = System.nanoTime();
                producer.send(new ProducerRecord<>(round.topic, key, payload), (stored, error) -> {
                    failure.compareAndSet(null, error);
                    latencies.recordValue((System.nanoTime() - sent) / 1_000);
                    slots.release();
                });
            }
            slots.acquire(window);
            long time = System.nanoTime() - begin;
            if (failure.get() != null) {
                throw failure.get();
            }
            long stored = storedCount(round.topic) - before;
            if (stored != count) {
                throw new IllegalStateException("Kafka has " + stored + " of " + count + " acknowledged messages");
            }
            return measured(count, time, latencies);
        }
    }

    private String consume(Round round, int rate) throws Exception {
        int count = (int) (round.time / MILLISECOND * rate / 1_000);
        try (var producer = producer(round);
            var consumer = new KafkaConsumer<>(config(), new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            TopicPartition partition = new TopicPartition(round.topic, 0);
            consumer.assign(List.of(partition));
            consumer.seek(partition, storedCount(round.topic));
            // Connect, and leave a fetch waiting.
            consumer.poll(Duration.ofMillis(200));
            AtomicLongArray sentAt = new AtomicLongArray(count);
            Histogram latencies = new Histogram(3);
            long begin = System.nanoTime();
            var sending = CompletableFuture.runAsync(() -> sendAtRate(producer, round, rate, sentAt, begin));
            for (int index = 0; index < count; ) {
                var records = consumer.poll(Duration.ofNanos(TIMEOUT));
                if (records.isEmpty()) {
                    throw new TimeoutException("received " + index + " of " + count + " messages");
                }
                for (ConsumerRecord<byte[], byte[]> record : records) {
                    if (!Arrays.equals(record.value(), payload(index, round.size))) {
                        throw new IllegalStateException("offset " + record.offset() + " is not message " + index);
                    }
                    latencies.recordValue((System.nanoTime() - sentAt.get(index++)) / 1_000);
                }
            }
            long time = System.nanoTime() - begin;
            sending.get();
            return measured(count, time, latencies);
        }
    }

    /** Every millisecond, sends the messages that are due and records their send times. */
    private void sendAtRate(
        KafkaProducer<byte[], byte[]> producer, Round round, int rate, AtomicLongArray sentAt, long begin
    ) {
        for (int index = 0; index < sentAt.length(); ) {
            long planned = begin + index * 1_000 * MILLISECOND / rate;
            long now = System.nanoTime();
            if (now < planned) {
                LockSupport.parkNanos(MILLISECOND);
                continue;
            }
            // Avoid coordinated omission: after a stall, latency counts from the scheduled time.
            sentAt.set(index, now > planned + STALL_THRESHOLD ? planned : now);
            producer.send(new ProducerRecord<>(round.topic, payload(index++, round.size)));
        }
    }
}
