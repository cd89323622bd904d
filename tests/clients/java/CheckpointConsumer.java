// Reads partition 0 like a job that stores its own offset: `java CheckpointConsumer.java ADDRESS CONFIG TOPIC FILE COUNT`.
// Resumes at the offset in FILE if that exists, prints the offsets and values of COUNT records, and stores the next offset.

import java.nio.file.*;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.serialization.*;

public class CheckpointConsumer {
    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        settings.load(Files.newBufferedReader(Path.of(arguments[1])));
        settings.putAll(Map.of(
            "bootstrap.servers", arguments[0],
            "isolation.level", "read_committed",
            "auto.offset.reset", "none",
            "max.poll.records", "1"));
        var partition = new TopicPartition(arguments[2], 0);
        var checkpoint = Path.of(arguments[3]);
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(List.of(partition));
            if (Files.exists(checkpoint)) {
                consumer.seek(partition, Long.parseLong(Files.readString(checkpoint)));
            } else {
                consumer.seekToBeginning(List.of(partition));
            }
            for (int left = Integer.parseInt(arguments[4]); left > 0; ) {
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    System.out.println(record.offset() + " " + record.value());
                    left--;
                }
            }
            Files.writeString(checkpoint, Long.toString(consumer.position(partition)));
        }
    }
}
