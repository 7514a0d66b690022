import kafka.server.KafkaConfig;
import kafka.server.KafkaRaftServer;
import kafka.tools.StorageTool;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.common.utils.Utils;

/** Formats and starts one broker per configuration file. They share this JVM, and run until its input closes. */
public class Brokers {
    public static void main(String[] files) {
        try {
            String cluster = "--cluster-id=" + Uuid.randomUuid();
            for (String file : files) {
                StorageTool.execute(new String[] {"format", cluster, "--config", file}, System.out);
                new KafkaRaftServer(KafkaConfig.fromProps(Utils.loadProps(file)), Time.SYSTEM).startup();
            }
            System.out.println("all brokers are ready");
            System.in.read();
        } catch (Throwable error) {
            error.printStackTrace();
        }
        Runtime.getRuntime().halt(1);
    }
}
