import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.serialization.*;

/** The calls of libraries.py, with the Java client. */
public class Driver {
    static final Map<String, Object> common = new HashMap<>();
    static final Map<String, KafkaProducer<String, String>> producers = new HashMap<>();
    static final Map<String, List<Future<RecordMetadata>>> pending = new HashMap<>();
    static final Map<String, KafkaConsumer<String, String>> consumers = new HashMap<>();
    static Admin admin;

    public static void main(String[] arguments) throws Exception {
        common.put("bootstrap.servers", arguments[0]);
        common.put("security.protocol", "SASL_PLAINTEXT");
        common.put("sasl.mechanism", "PLAIN");
        common.put("sasl.jaas.config", "org.apache.kafka.common.security.plain.PlainLoginModule required "
                + "username=token password=\"" + System.getenv("TOKEN") + "\";");
        admin = Admin.create(common);
        var json = new ObjectMapper();
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            JsonNode call = json.readTree(line);
            System.out.println(json.writeValueAsString(outcome(() -> run(call))));
        }
    }

    static Object outcome(Callable<Object> action) throws Exception {
        try {
            return action.call();
        } catch (ExecutionException | KafkaException error) {
            short code = Errors.forException(error).code();
            return Map.of("error", code > 0 ? code : error.toString());
        }
    }

    static Object run(JsonNode call) throws Exception {
        String name = call.get("name").asText();
        var resource = new ConfigResource(ConfigResource.Type.TOPIC, name);
        var settings = new HashMap<String, String>();
        call.path("settings").properties().forEach(it -> settings.put(it.getKey(), it.getValue().asText()));
        switch (call.get("call").asText()) {
            case "producer" -> producer(name, call);
            case "send" -> call.get("records").forEach(it -> send(name, call.get("topic").asText(), it));
            case "flush" -> {
                var outcomes = new ArrayList<Object>();
                for (var sent : pending.remove(name)) outcomes.add(outcome(() -> sent.get().offset()));
                return outcomes;
            }
            case "join" -> join(name, call);
            case "poll" -> {
                return poll(consumers.get(name));
            }
            case "close" -> {
                if (producers.containsKey(name)) producers.remove(name).close(Duration.ZERO);
                if (consumers.containsKey(name)) consumers.remove(name).close();
            }
            case "create" -> admin.createTopics(List.of(new NewTopic(name, 1, (short) 1).configs(settings))).all().get();
            case "alter" -> {
                var changes = new ArrayList<AlterConfigOp>();
                settings.forEach((key, value) -> changes.add(new AlterConfigOp(new ConfigEntry(key, value), AlterConfigOp.OpType.SET)));
                admin.incrementalAlterConfigs(Map.of(resource, changes)).all().get();
            }
            case "overrides" -> {
                for (var it : admin.describeConfigs(List.of(resource)).all().get().get(resource).entries()) {
                    if (it.source() == ConfigEntry.ConfigSource.DYNAMIC_TOPIC_CONFIG) settings.put(it.name(), it.value());
                }
                return settings;
            }
            case "offset_at" -> {
                var partition = new TopicPartition(name, 0);
                var time = OffsetSpec.forTimestamp(call.get("time").asLong());
                return admin.listOffsets(Map.of(partition, time)).partitionResult(partition).get().offset();
            }
            default -> throw new IllegalArgumentException(call.toString());
        }
        return null;
    }

    static void producer(String name, JsonNode call) {
        var config = new HashMap<>(common);
        config.put("enable.idempotence", call.get("idempotent").asBoolean());
        config.put("acks", call.get("acks").asText());
        config.put("request.timeout.ms", call.get("timeout_ms").asInt());
        config.put("max.request.size", 16 << 20);
        producers.put(name, new KafkaProducer<>(config, new StringSerializer(), new StringSerializer()));
    }

    static void send(String name, String topic, JsonNode fields) {
        Long time = fields.has("timestamp") ? fields.get("timestamp").asLong() : null;
        var record = new ProducerRecord<>(
                topic, fields.path("partition").asInt(), time, fields.path("key").textValue(), fields.path("value").textValue());
        fields.path("headers").forEach(it -> record.headers().add(it.get(0).asText(), it.get(1).asText().getBytes()));
        pending.computeIfAbsent(name, unused -> new ArrayList<>()).add(producers.get(name).send(record));
    }

    static void join(String name, JsonNode call) {
        var config = new HashMap<>(common);
        config.put("group.id", call.get("group").asText());
        if (call.hasNonNull("instance")) config.put("group.instance.id", call.get("instance").asText());
        config.put("auto.offset.reset", "earliest");
        config.put("heartbeat.interval.ms", 200);
        config.put("fetch.max.wait.ms", 100);
        config.put("metadata.max.age.ms", 500);
        consumers.put(name, new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer()));
        consumers.get(name).subscribe(List.of(call.get("topic").asText()));
    }

    static Object poll(KafkaConsumer<String, String> consumer) {
        var records = new ArrayList<Object>();
        for (var it : consumer.poll(Duration.ofMillis(100))) {
            var headers = Arrays.stream(it.headers().toArray()).map(header -> List.of(header.key(), new String(header.value())));
            records.add(Arrays.asList(it.partition(), it.offset(), it.key(), it.value(), headers.toList(), it.timestamp()));
        }
        return List.of(consumer.assignment().stream().map(TopicPartition::partition).toList(), records);
    }
}
