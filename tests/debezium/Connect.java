import com.fasterxml.jackson.core.type.TypeReference;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.File;
import java.util.Map;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.connect.connector.policy.AllConnectorClientConfigOverridePolicy;
import org.apache.kafka.connect.json.JsonConverter;
import org.apache.kafka.connect.runtime.Worker;
import org.apache.kafka.connect.runtime.isolation.Plugins;
import org.apache.kafka.connect.runtime.standalone.StandaloneConfig;
import org.apache.kafka.connect.runtime.standalone.StandaloneHerder;
import org.apache.kafka.connect.storage.FileOffsetBackingStore;

/** A standalone worker of Kafka Connect without its REST server. Arguments: JSON files of worker and connector. */
public class Connect {
    public static void main(String[] files) throws Exception {
        Map<String, String> settings = read(files[0]), connector = read(files[1]);
        var config = new StandaloneConfig(settings);
        var converter = new JsonConverter();
        converter.configure(Map.of("schemas.enable", "false"), true);
        var offsets = new FileOffsetBackingStore(converter);
        offsets.configure(config);
        var policy = new AllConnectorClientConfigOverridePolicy();
        var worker = new Worker("test", Time.SYSTEM, new Plugins(settings), config, offsets, policy);
        var herder = new StandaloneHerder(worker, config.kafkaClusterId(), policy);
        herder.start();
        herder.putConnectorConfig(connector.get("name"), connector, false, (error, created) -> {
            if (error != null) {
                error.printStackTrace();
                System.exit(1);
            }
        });
        Thread.currentThread().join();
    }

    private static Map<String, String> read(String file) throws Exception {
        return new ObjectMapper().readValue(new File(file), new TypeReference<>() {});
    }
}
