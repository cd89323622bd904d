import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringSerializer;

/** Writes three records, each after the partition has forgotten the producer, and prints their offsets. */
public class IdleProducer {
    public static void main(String[] arguments) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0]);
        var partition = new TopicPartition(arguments[1], 0);
        try (var admin = Admin.create(settings);
                var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (int number = 0; number < 3; number++) {
                System.out.println(producer.send(new ProducerRecord<>(partition.topic(), 0, "k", "v")).get().offset());
                while (!admin.describeProducers(List.of(partition)).all().get().get(partition).activeProducers().isEmpty()) {
                    Thread.sleep(100);
                }
            }
        }
    }
}
