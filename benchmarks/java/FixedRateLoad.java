// A producer and a consumer that measure end-to-end latency, for benchmarks/end_to_end_latency.py.
//
// Arguments: servers, topic, partition count, records per second (0 for full speed), warm-up seconds, measured seconds.
// Each record carries the time at which it was due, not the time at which it was sent. A stall therefore counts for all
// records that it delays. The output is one line: records per second, then p50, p99 and p99.9 in milliseconds.

import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.*;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

public class FixedRateLoad {
    static final int VALUE_BYTES = 1_000;
    static final long SECOND_NS = 1_000_000_000L;
    static final long DRAIN_NS = 120 * SECOND_NS;

    static final AtomicLong sentCount = new AtomicLong(Long.MAX_VALUE);
    static final AtomicReference<Exception> failure = new AtomicReference<>();

    public static void main(String[] args) throws Exception {
        String servers = args[0], topic = args[1];
        int partitionCount = Integer.parseInt(args[2]);
        long rate = Long.parseLong(args[3]);
        long warmUpNs = (long) (Double.parseDouble(args[4]) * SECOND_NS);
        long measuredNs = (long) (Double.parseDouble(args[5]) * SECOND_NS);
        var consumer = new KafkaConsumer<>(
                Map.<String, Object>of("bootstrap.servers", servers, "auto.offset.reset", "none",
                        "max.partition.fetch.bytes", 10 << 20),
                new ByteArrayDeserializer(), new ByteArrayDeserializer());
        var partitions = IntStream.range(0, partitionCount).mapToObj(one -> new TopicPartition(topic, one)).toList();
        consumer.assign(partitions);
        consumer.endOffsets(partitions).forEach(consumer::seek);
        var producer = new KafkaProducer<>(
                Map.<String, Object>of("bootstrap.servers", servers, "acks", "all", "linger.ms", 1,
                        "batch.size", 128 << 10),
                new ByteArraySerializer(), new ByteArraySerializer());
        producer.partitionsFor(topic);
        List<byte[]> values = makeValues();
        long startNs = System.nanoTime(), firstNs = startNs + warmUpNs, endNs = firstNs + measuredNs;
        var reading = CompletableFuture.supplyAsync(() -> consume(consumer, firstNs, endNs));
        long count = 0;
        for (long dueNs = startNs; dueNs < endNs && failure.get() == null && !reading.isDone(); count++) {
            while (System.nanoTime() < dueNs) LockSupport.parkNanos(dueNs - System.nanoTime());
            byte[] key = ByteBuffer.allocate(Long.BYTES).putLong(dueNs).array();
            var record = new ProducerRecord<>(
                    topic, (int) (count % partitionCount), key, values.get((int) (count % values.size())));
            producer.send(record, (metadata, error) -> {
                if (error != null) failure.set(error);
            });
            dueNs = rate == 0 ? System.nanoTime() : startNs + (count + 1) * SECOND_NS / rate;
        }
        producer.close();
        if (failure.get() != null) throw failure.get();
        sentCount.set(count);
        System.out.println(reading.get());
        consumer.close();
    }

    /** Return JSON values with two attributes and random letters. */
    static List<byte[]> makeValues() {
        var random = new Random(1);
        return IntStream.range(0, 10_007).mapToObj(number -> {
            var text = new StringBuilder(
                    "{\"device\":\"d" + random.nextInt(1_000) + "\",\"value\":" + random.nextDouble() + ",\"note\":\"");
            while (text.length() < VALUE_BYTES - 2) text.append((char) ('a' + random.nextInt(26)));
            return text.append("\"}").toString().getBytes(StandardCharsets.UTF_8);
        }).toList();
    }

    /** Read all records, and return the rate of arrivals and the latencies in the measured period. */
    static String consume(KafkaConsumer<byte[], byte[]> consumer, long firstNs, long endNs) {
        var latenciesNs = LongStream.builder();
        long count = 0, arrivedCount = 0;
        while (count < sentCount.get()) {
            var records = consumer.poll(Duration.ofMillis(100));
            long nowNs = System.nanoTime();
            if (nowNs > endNs + DRAIN_NS) throw new IllegalStateException("Only " + count + " records arrived.");
            for (var record : records) {
                long dueNs = ByteBuffer.wrap(record.key()).getLong();
                if (dueNs >= firstNs) latenciesNs.add(nowNs - dueNs);
            }
            count += records.count();
            if (firstNs <= nowNs && nowNs < endNs) arrivedCount += records.count();
        }
        long[] sorted = latenciesNs.build().sorted().toArray();
        return (double) arrivedCount * SECOND_NS / (endNs - firstNs) + DoubleStream.of(0.5, 0.99, 0.999)
                .mapToObj(share -> " " + sorted[(int) (share * sorted.length)] / 1e6).collect(Collectors.joining());
    }
}
