import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeoutException;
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
 * The client of `arqon-bench kafka`, for both Kafka and ArqonBus. Its argument is the addresses of all brokers.
 *
 * <p>It reads one command per line, and answers with JSON or an error:
 *
 * <pre>
 * ready
 * payloads SIZE FILE
 * create TOPIC PARTITIONS FSYNC RETENTION_BYTES
 * leader TOPIC (answers with the broker id of the first partition)
 * send TOPIC
 * subscribe TOPIC (answers with the milliseconds until a new group has its first record)
 * publish TOPIC LINGER_MS BATCH_SIZE COMPRESSION WINDOW WARM_UP_MS SECONDS RATE LAG_MAX (answers with a timeline)
 * </pre>
 */
public final class Client {
    private static final long MILLISECOND = 1_000_000;
    private static final long TIMEOUT = 60_000 * MILLISECOND;
    private static final long SECOND = 1_000 * MILLISECOND;
    /** Where a payload has its index, in hexadecimal. */
    private static final int ID_START = 7, ID_END = 23;

    private final String servers;
    private final int brokerCount;
    private final Admin admin;
    private final Map<String, Integer> partitionCounts = new HashMap<>();
    /** Payloads of `size` bytes, which are sent in rotation. */
    private byte[] pool;
    private int size;
    /** The producer of `send`, which has the default settings. */
    private KafkaProducer<byte[], byte[]> sender;

    private Client(String servers) {
        this.servers = servers;
        this.brokerCount = servers.split(",").length;
        this.admin = Admin.create(config());
    }

    public static void main(String[] arguments) throws Exception {
        Client client = new Client(arguments[0]);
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
            case "payloads" -> {
                size = Integer.parseInt(words[1]);
                pool = Files.readAllBytes(Path.of(String.join(" ", Arrays.copyOfRange(words, 2, words.length))));
            }
            case "create" ->
                create(words[1], Integer.parseInt(words[2]), Boolean.parseBoolean(words[3]), Long.parseLong(words[4]));
            case "leader" -> {
                var topic = admin.describeTopics(List.of(words[1])).allTopicNames().get().get(words[1]);
                return topic.partitions().get(0).leader().idString();
            }
            case "send" -> {
                if (sender == null) {
                    sender = new KafkaProducer<>(config(), new ByteArraySerializer(), new ByteArraySerializer());
                }
                sender.send(new ProducerRecord<>(words[1], new byte[1])).get();
            }
            case "subscribe" -> {
                return "" + firstRecordTime(words[1]) / MILLISECOND;
            }
            case "publish" -> {
                try (var producer = producer(words[1], words[2], words[3], words[4])) {
                    return new Flow(words).run(producer);
                }
            }
            default -> throw new IllegalArgumentException("unknown command");
        }
        return "0";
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

    private void create(String topic, int partitions, boolean fsyncs, long retentionSize) throws Exception {
        Map<String, String> settings = new HashMap<>(fsyncs ? Map.of("flush.messages", "1") : Map.of());
        if (retentionSize > 0) {
            // Retention deletes only whole segments.
            settings.put("segment.bytes", "" + Math.max(1 << 20, Math.min(retentionSize, 256 << 20)));
            settings.put("retention.bytes", "" + retentionSize);
        }
        admin.createTopics(List.of(new NewTopic(topic, partitions, (short) brokerCount).configs(settings))).all().get();
        partitionCounts.put(topic, partitions);
        await("the leaders of " + topic, () -> storedCount(topic) == 0);
    }

    private long firstRecordTime(String topic) throws Exception {
        Map<String, Object> config = config();
        config.putAll(Map.of("group.id", "bench-" + System.nanoTime(), "auto.offset.reset", "earliest"));
        try (var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            long begin = System.nanoTime();
            consumer.subscribe(List.of(topic));
            if (consumer.poll(Duration.ofNanos(TIMEOUT)).isEmpty()) {
                throw new TimeoutException("a new group received no record for a minute");
            }
            return System.nanoTime() - begin;
        }
    }

    private long storedCount(String topic) throws Exception {
        Map<TopicPartition, OffsetSpec> ends = new HashMap<>();
        for (int partition = 0; partition < partitionCounts.get(topic); partition++) {
            ends.put(new TopicPartition(topic, partition), OffsetSpec.latest());
        }
        return admin.listOffsets(ends).all().get().values().stream().mapToLong(end -> end.offset()).sum();
    }

    /** An idempotent producer that has its connections and its id. It has written one message to each partition. */
    private KafkaProducer<byte[], byte[]> producer(String topic, String lingerMs, String batchSize, String codec) {
        Map<String, Object> config = config();
        config.putAll(Map.of("acks", "all", "linger.ms", lingerMs, "batch.size", batchSize, "compression.type", codec,
            "buffer.memory", 256 << 20, "max.request.size", 8 << 20));
        var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
        for (int partition = 0; partition < partitionCounts.get(topic); partition++) {
            producer.send(new ProducerRecord<>(topic, partition, null, new byte[1]));
        }
        producer.flush();
        return producer;
    }

    private byte[] payload(long index) {
        int from = (int) (index * size % pool.length);
        byte[] payload = Arrays.copyOfRange(pool, from, from + size);
        for (int at = ID_END - 1; at >= ID_START; at--, index >>= 4) {
            payload[at] = (byte) Character.forDigit((int) (index & 15), 16);
        }
        return payload;
    }

    /** Returns the index of an intact payload, or else -1. */
    private long check(byte[] payload) {
        long index = 0;
        for (int at = ID_START; at < ID_END; at++) {
            index = index * 16 + Character.digit(payload[at], 16);
        }
        int from = (int) (index * size % pool.length);
        boolean isIntact = Arrays.equals(payload, 0, ID_START, pool, from, from + ID_START)
            && Arrays.equals(payload, ID_END, payload.length, pool, from + ID_END, from + size);
        return isIntact ? index : -1;
    }

    /** A sustained load, as in load/flow.rs. A rate of 0 is a closed loop, and a lag of 0 means no consumer. */
    private final class Flow {
        private final String topic;
        private final int window;
        private final long warmUp, rate, lagMax;
        /** Written by one thread: the producer's sender in a closed loop, and otherwise the consumer. */
        private final Histogram[] seconds;
        private final AtomicReference<Exception> failure = new AtomicReference<>();
        private long begin;
        private volatile long readCount, total = Long.MAX_VALUE;

        Flow(String[] words) {
            topic = words[1];
            window = Integer.parseInt(words[5]);
            warmUp = Long.parseLong(words[6]) * MILLISECOND;
            seconds = new Histogram[Integer.parseInt(words[7])];
            Arrays.setAll(seconds, second -> new Histogram(3));
            rate = Long.parseLong(words[8]);
            lagMax = Long.parseLong(words[9]);
        }

        String run(KafkaProducer<byte[], byte[]> producer) throws Exception {
            Thread reader = new Thread(lagMax > 0 ? reader() : () -> {});
            begin = System.nanoTime();
            reader.start();
            total = publish(producer);
            reader.join();
            if (failure.get() != null) {
                throw failure.get();
            }
            Histogram all = new Histogram(3);
            Arrays.stream(seconds).forEach(all::add);
            return "{\"msgs_by_second\":%s,\"p50_us_by_second\":%s,\"p50_us\":%s,\"p99_us\":%s,\"p999_us\":%s}"
                .formatted(Arrays.stream(seconds).map(Histogram::getTotalCount).toList(),
                    Arrays.stream(seconds).map(second -> second.getValueAtPercentile(50)).toList(),
                    all.getValueAtPercentile(50), all.getValueAtPercentile(99), all.getValueAtPercentile(99.9));
        }

        private long due(long index) {
            return begin + index * SECOND / rate;
        }

        private void record(long at, long latency) {
            long second = Math.floorDiv(at - begin - warmUp, SECOND);
            if (second >= 0 && second < seconds.length) {
                seconds[(int) second].recordValue(Math.max(1, latency / 1_000));
            }
        }

        private long publish(KafkaProducer<byte[], byte[]> producer) throws Exception {
            Semaphore slots = new Semaphore(window);
            boolean isKeyed = partitionCounts.get(topic) > 1;
            long count = 0;
            while (failure.get() == null && System.nanoTime() - begin < warmUp + seconds.length * SECOND) {
                if (lagMax > 0 && count - readCount >= lagMax || rate > 0 && System.nanoTime() < due(count)) {
                    LockSupport.parkNanos(MILLISECOND);
                    continue;
                }
                slots.acquire();
                byte[] payload = payload(count++);
                byte[] key = isKeyed ? Arrays.copyOfRange(payload, ID_END - 8, ID_END) : null;
                long sent = System.nanoTime();
                producer.send(new ProducerRecord<>(topic, key, payload), (stored, error) -> {
                    failure.compareAndSet(null, error);
                    if (rate == 0) {
                        long now = System.nanoTime();
                        record(now, now - sent);
                    }
                    slots.release();
                });
            }
            slots.acquire(window);
            return count;
        }

        /** Positions a consumer at the end of the topic, and returns its loop. */
        private Runnable reader() {
            var consumer = new KafkaConsumer<>(config(), new ByteArrayDeserializer(), new ByteArrayDeserializer());
            var all = consumer.partitionsFor(topic).stream().map(it -> new TopicPartition(topic, it.partition()));
            consumer.assign(all.toList());
            consumer.endOffsets(consumer.assignment()).forEach(consumer::seek);
            return () -> {
                try (consumer) {
                    follow(consumer);
                } catch (Exception error) {
                    failure.compareAndSet(null, error);
                }
            };
        }

        private void follow(KafkaConsumer<byte[], byte[]> consumer) throws Exception {
            long[] next = new long[partitionCounts.get(topic)];
            for (long progress = System.nanoTime(); readCount < total && failure.get() == null; ) {
                var records = consumer.poll(Duration.ofMillis(100));
                for (ConsumerRecord<byte[], byte[]> record : records) {
                    long index = check(record.value());
                    if (index < next[record.partition()]) {
                        throw new IllegalStateException("offset " + record.offset() + " is corrupt or out of order");
                    }
                    next[record.partition()] = index + 1;
                    if (rate > 0) {
                        record(due(index), System.nanoTime() - due(index));
                    }
                }
                readCount += records.count();
                if (!records.isEmpty()) {
                    progress = System.nanoTime();
                } else if (System.nanoTime() - progress > TIMEOUT) {
                    throw new TimeoutException("received " + readCount + " messages, then none for a minute");
                }
            }
        }
    }
}
