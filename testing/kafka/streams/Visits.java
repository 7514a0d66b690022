import java.io.FileReader;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.CountDownLatch;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.streams.*;
import org.apache.kafka.streams.kstream.*;
import org.apache.kafka.streams.processor.StateRestoreListener;
import org.apache.kafka.streams.state.*;

/** Collects the pages that each user has visited, from values "USER PAGE". Prints its store once it is running. */
public class Visits implements StateRestoreListener {
    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        settings.load(new FileReader(arguments[0]));
        var builder = new StreamsBuilder();
        var visits = builder.<String, String>stream("visits")
            .map((key, visit) -> KeyValue.pair(visit.split(" ")[0], visit.split(" ")[1]))
            .repartition(Repartitioned.as("users"))
            .groupByKey();
        visits.aggregate(() -> "", Visits::add, Materialized.as("pages"));
        // Each kind of store asks for other topic settings.
        visits.windowedBy(TimeWindows.ofSizeWithNoGrace(Duration.ofHours(1))).count(Materialized.as("hourly"));
        visits.count(Materialized.as(Stores.persistentVersionedKeyValueStore("versions", Duration.ofHours(1))));

        var streams = new KafkaStreams(builder.build(), settings);
        var running = new CountDownLatch(1);
        streams.setGlobalStateRestoreListener(new Visits());
        streams.setStateListener((state, previous) -> {
            if (state == KafkaStreams.State.RUNNING) running.countDown();
        });
        streams.start();
        running.await();
        var query = StoreQueryParameters.fromNameAndType("pages", QueryableStoreTypes.keyValueStore());
        try (var all = streams.store(query).all()) {
            all.forEachRemaining(entry -> System.out.println("stored " + entry.key + " " + entry.value));
        }
        System.out.println("end of the store");
    }

    /** A set, so that a repeated visit changes nothing. The page "-" deletes the user. */
    static String add(String user, String page, String pages) {
        return page.equals("-") ? null : pages.contains(page) ? pages : pages + page;
    }

    public void onRestoreStart(TopicPartition partition, String store, long start, long end) {}

    public void onBatchRestored(TopicPartition partition, String store, long end, long count) {}

    public void onRestoreEnd(TopicPartition partition, String store, long count) {
        System.out.println("restored " + store + " " + count);
    }
}
