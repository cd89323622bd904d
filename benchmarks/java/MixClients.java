// The Java counterpart of LibrdkafkaClients in benchmarks/mix/clients.py, which starts this file.
//
// Standard input has a line "PRODUCER TOPIC KEY TAIL" for each template, and then a line "RATE SECONDS" for each step.
// The program prints "result []" once the groups are stable, and "result" with the fields of a Step after each step.
// Any other line of its output is a problem.
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

public class MixClients {
    static final int NUMBER_START = 5, NUMBER_END = 15;
    static final long NEVER = Long.MAX_VALUE;

    record Template(int producer, String topic, byte[] key, byte[] value) {}

    /** `arrivalsNs` has the time since the start of the step, by group and record. */
    record Step(int first, long startNs, long[][] arrivalsNs, CountDownLatch missing) {}

    static Template[] templates;
    static int partitions, producerCount, groups, members, drainS, slicesPerS;
    static final List<KafkaProducer<byte[], byte[]>> producers = new ArrayList<>();
    static volatile Step step;

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        templates = new Template[Integer.parseInt(args[2])];
        partitions = Integer.parseInt(args[3]);
        producerCount = Integer.parseInt(args[4]);
        groups = Integer.parseInt(args[5]);
        members = Integer.parseInt(args[6]);
        drainS = Integer.parseInt(args[7]);
        slicesPerS = Integer.parseInt(args[8]);
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (int at = 0; at < templates.length; at++) {
            String[] fields = input.readLine().split(" ");
            byte[] value = ("{\"n\":" + " ".repeat(NUMBER_END - NUMBER_START) + fields[3]).getBytes();
            templates[at] = new Template(Integer.parseInt(fields[0]), fields[1].intern(), fields[2].getBytes(), value);
        }
        connect(args[0], args[1]);
        System.gc(); // Otherwise the collections during the first steps would copy the templates.
        System.out.println("result []");
        for (String line; (line = input.readLine()) != null; ) {
            String[] fields = line.split(" ");
            System.out.println("result " + runStep(Integer.parseInt(fields[0]), Double.parseDouble(fields[1])));
        }
        System.exit(0);
    }

    static void connect(String servers, String name) {
        List<String> topics = Arrays.stream(templates).map(Template::topic).distinct().toList();
        var settings = new HashMap<String, Object>(Map.of("bootstrap.servers", servers, "enable.metrics.push", false));
        var pending = new ArrayList<CompletableFuture<Void>>();
        while (producers.size() < producerCount) {
            var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
            producers.add(producer);
            // Concurrent lookups share Metadata requests, whereas consecutive ones would each wait for a backoff.
            for (String topic : topics) {
                pending.add(CompletableFuture.runAsync(() -> producer.partitionsFor(topic), task -> new Thread(task).start()));
            }
        }
        settings.put("auto.offset.reset", "earliest");
        for (int at = 0; at < groups * members; at++) {
            int group = at / members;
            settings.put("group.id", name + "-" + group);
            var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
            var joined = new CompletableFuture<Void>();
            pending.add(joined);
            new Thread(() -> tail(consumer, topics, group, joined)).start();
        }
        pending.forEach(CompletableFuture::join);
    }

    static void tail(KafkaConsumer<byte[], byte[]> consumer, List<String> topics, int group, CompletableFuture<Void> joined) {
        var newest = new HashMap<String, int[][]>();
        topics.forEach(topic -> newest.put(topic, new int[partitions][producerCount]));
        consumer.subscribe(topics);
        while (true) {
            for (var record : consumer.poll(Duration.ofMillis(500))) {
                String fault = check(record, group, newest.get(record.topic())[record.partition()]);
                if (fault != null) {
                    System.out.println(fault + " record in " + record.topic() + "/" + record.partition() + " at " + record.offset());
                }
            }
            if (!joined.isDone() && consumer.assignment().size() == topics.size() * partitions / members) joined.complete(null);
        }
    }

    /** Record an arrival, and return its fault or null. `newest` has each producer's last number in the partition. */
    static String check(ConsumerRecord<byte[], byte[]> record, int group, int[] newest) {
        Step current = step;
        byte[] value = record.value();
        int number = Integer.parseInt(new String(value, NUMBER_START, NUMBER_END - NUMBER_START).trim());
        int at = number - current.first;
        Template template = templates[number % templates.length];
        if (!template.topic.equals(record.topic())
            || !Arrays.equals(value, NUMBER_END, value.length, template.value, NUMBER_END, template.value.length)) return "corrupt";
        if (at < 0 || current.arrivalsNs[group][at] != NEVER) return "duplicated";
        current.arrivalsNs[group][at] = System.nanoTime() - current.startNs;
        current.missing.countDown();
        if (number < newest[template.producer]) return "reordered";
        newest[template.producer] = number;
        return null;
    }

    static List<Object> runStep(int rate, double seconds) throws InterruptedException {
        int count = (int) (rate * seconds), first = step == null ? 0 : step.first + step.arrivalsNs[0].length;
        long[][] arrivalsNs = new long[groups][count];
        for (long[] row : arrivalsNs) Arrays.fill(row, NEVER);
        double[] lagsNs = new double[count], latenciesNs = new double[groups * count];
        step = new Step(first, System.nanoTime(), arrivalsNs, new CountDownLatch(groups * count));
        for (int at = 0; at < count; at++) {
            while ((lagsNs[at] = System.nanoTime() - step.startNs - at * 1e9 / rate) < 0) Thread.sleep(1);
            send(first + at);
        }
        step.missing.await(drainS, TimeUnit.SECONDS);
        Arrays.setAll(latenciesNs, at -> arrivalsNs[at / count][at % count] - at % count * 1e9 / rate);
        double[] slowestMs = new double[(int) Math.ceil(seconds * slicesPerS)];
        for (int at = 0; at < latenciesNs.length; at++) {
            int slice = (int) ((long) (at % count) * slicesPerS / rate);
            slowestMs[slice] = Math.max(slowestMs[slice], latenciesNs[at] / 1e6);
        }
        Arrays.sort(latenciesNs);
        Arrays.sort(lagsNs);
        long inTime = Arrays.stream(arrivalsNs).flatMapToLong(Arrays::stream).filter(ns -> ns <= seconds * 1e9).count();
        return List.of(
            latenciesNs[latenciesNs.length / 2] / 1e6,
            latenciesNs[(int) (latenciesNs.length * 0.99)] / 1e6,
            inTime / seconds / groups,
            lagsNs[(int) (count * 0.99)] / 1e6,
            step.missing.getCount(),
            Arrays.toString(slowestMs));
    }

    static void send(int number) {
        Template template = templates[number % templates.length];
        byte[] value = template.value.clone(), digits = Integer.toString(number).getBytes();
        System.arraycopy(digits, 0, value, NUMBER_END - digits.length, digits.length);
        producers.get(template.producer).send(new ProducerRecord<>(template.topic, template.key, value), (metadata, error) -> {
            if (error != null) System.out.println("record " + number + " failed: " + error);
        });
    }
}
