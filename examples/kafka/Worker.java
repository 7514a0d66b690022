import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Takes jobs from upper.jobs, and stores their text in upper case in upper.results. */
public class Worker {
    public static void main(String[] arguments) throws Exception {
        var config = new HashMap<String, Object>();
        config.put("bootstrap.servers", arguments[0]);
        config.put("security.protocol", "SASL_PLAINTEXT");
        config.put("sasl.mechanism", "PLAIN");
        config.put("sasl.jaas.config", "org.apache.kafka.common.security.plain.PlainLoginModule required"
                + " username=\"token\" password=\"" + System.getenv("ARQON_TOKEN") + "\";");
        config.put("group.id", "upper");
        config.put("share.acknowledgement.mode", "explicit");
        // Do not lease the next job while this one runs.
        config.put("share.acquire.mode", "record_limit");

        try (var consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer());
                var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            consumer.subscribe(List.of("upper.jobs"));
            while (true) {
                for (var job : consumer.poll(Duration.ofSeconds(1))) {
                    try {
                        var text = job.value().toUpperCase(Locale.ROOT);
                        var lease = job.headers().headers("arqonbus-lease");
                        // The result must be stored before the job is accepted.
                        producer.send(new ProducerRecord<>("upper.results", job.partition(), job.key(), text, lease)).get();
                        consumer.acknowledge(job, AcknowledgeType.ACCEPT);
                    } catch (Exception error) {
                        error.printStackTrace();
                        consumer.acknowledge(job, AcknowledgeType.RELEASE);
                    }
                }
            }
        }
    }
}
