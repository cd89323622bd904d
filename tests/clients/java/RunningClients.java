import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** The clients of tests/clients/running_clients.py, in Java. */
public class RunningClients {
    static final int PAUSE_MS = 300;
    static String address;

    interface Work {
        void run(String client) throws Exception;
    }

    public static void main(String[] arguments) {
        address = arguments[0];
        keepRunning("java-assign", RunningClients::consume);
        keepRunning("java-subscribe", RunningClients::consume);
        keepRunning("java-latest", RunningClients::consume);
        keepRunning("java-idempotent", RunningClients::produce);
        keepRunning("java-pairs", RunningClients::transact);
    }

    static void keepRunning(String client, Work work) {
        Thread.ofPlatform().start(() -> {
            while (true) {
                try {
                    work.run(client);
                } catch (Exception error) {
                    report("error", client, error);
                    java.util.concurrent.locks.LockSupport.parkNanos(1_000_000_000L);
                }
            }
        });
    }

    static void report(String event, String client, Object text) {
        System.out.println(event + " " + client + " " + text.toString().replace('\n', ' '));
    }

    static void consume(String client) {
        var commits = !client.endsWith("latest");
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", address, "group.id", client, "auto.offset.reset", commits ? "earliest" : "latest",
                "enable.auto.commit", commits, "auto.commit.interval.ms", 500);
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        if (client.endsWith("assign")) {
            consumer.assign(IntStream.range(0, 3).mapToObj(index -> new TopicPartition("orders", index)).toList());
        } else {
            consumer.subscribe(List.of("orders"));
        }
        while (true) {
            try {
                consumer.poll(Duration.ofMillis(500)).forEach(record -> report("read", client, record.value()));
            } catch (KafkaException error) {
                report("error", client, error);
            }
        }
    }

    static void produce(String client) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", address);
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            while (true) {
                var value = client + "-" + System.currentTimeMillis();
                producer.send(new ProducerRecord<>("orders", value)).get();
                report("acked", client, value);
                Thread.sleep(PAUSE_MS);
            }
        }
    }

    static void transact(String client) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", address, "transactional.id", client);
        var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        try {
            producer.initTransactions();
            while (true) {
                var value = client + "-" + System.currentTimeMillis();
                producer.beginTransaction();
                producer.send(new ProducerRecord<>("ledger", value)).get();
                Thread.sleep(PAUSE_MS);
                producer.send(new ProducerRecord<>("ledger", value));
                producer.commitTransaction();
                report("committed", client, value);
            }
        } finally {
            producer.close(Duration.ZERO);
        }
    }
}
