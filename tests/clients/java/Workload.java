// Uses a broker as applications and admin tools do: `java Workload.java ADDRESS`. Prints one line for each result.
// With `share` as a second argument, it prints the error that a share consumer gets instead.

import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.quota.ClientQuotaFilter;
import org.apache.kafka.common.serialization.*;

public class Workload {
    static final int RECORDS = 20;
    static final Duration POLL = Duration.ofMillis(100);
    static final List<String> PROTOCOLS = List.of("classic", "consumer");
    static final TopicPartition FIRST = new TopicPartition("in", 0);
    static String address;

    public static void main(String[] arguments) throws Exception {
        address = arguments[0];
        if (arguments.length > 1) {
            share();
            return;
        }
        try (var admin = Admin.create(settings())) {
            admin.createTopics(List.of(new NewTopic("in", 2, (short) 1), new NewTopic("out", 1, (short) 1))).all().get();
            try (var producer = producer(settings())) {
                for (int i = 0; i < RECORDS; i++) producer.send(new ProducerRecord<>("in", i % 2, null, "v" + i)).get();
            }
            for (var protocol : PROTOCOLS) copy(protocol, admin);
            var reading = settings("group.id", "reader", "isolation.level", "read_committed");
            try (var consumer = consumer(reading)) {
                consumer.assign(List.of(new TopicPartition("out", 0)));
                var values = read(consumer, RECORDS * PROTOCOLS.size());
                consumer.commitSync();
                System.out.println("copied " + values.size() + ", aborted " + Collections.frequency(values, "aborted"));
            }
            administer(admin);
        }
    }

    // Copies the topic in a transaction, after an aborted one. A second member then makes the group rebalance.
    static void copy(String protocol, Admin admin) throws Exception {
        var member = settings("group.id", protocol, "group.protocol", protocol);
        if (protocol.equals("classic")) member.put("heartbeat.interval.ms", "100");
        try (var consumer = consumer(member); var producer = producer(settings("transactional.id", protocol))) {
            producer.initTransactions();
            consumer.subscribe(List.of("in"));
            var values = read(consumer, RECORDS);
            producer.beginTransaction();
            producer.send(new ProducerRecord<>("out", "aborted")).get();
            producer.abortTransaction();
            producer.beginTransaction();
            for (var value : values) producer.send(new ProducerRecord<>("out", value));
            var offsets = new HashMap<TopicPartition, OffsetAndMetadata>();
            for (var one : consumer.assignment()) offsets.put(one, new OffsetAndMetadata(consumer.position(one)));
            producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
            producer.commitTransaction();
            var stable = new ListConsumerGroupOffsetsOptions().requireStable(true);
            var committed = admin.listConsumerGroupOffsets(protocol, stable).partitionsToOffsetAndMetadata().get();
            var group = admin.describeConsumerGroups(List.of(protocol)).all().get().get(protocol);
            System.out.println(group.type() + " group at " + committed.get(FIRST).offset());
            consumer.commitSync();
            if (protocol.equals("classic")) rebalance(consumer, member);
        }
    }

    static void rebalance(KafkaConsumer<String, String> first, Map<String, Object> member) {
        try (var second = consumer(member)) {
            second.subscribe(List.of("in"));
            while (first.assignment().size() != 1 || second.assignment().size() != 1) {
                first.poll(POLL);
                second.poll(POLL);
            }
        }
    }

    static void administer(Admin admin) throws Exception {
        int node = admin.describeCluster().controller().get().id();
        admin.describeFeatures().featureMetadata().get();
        admin.describeMetadataQuorum().quorumInfo().get();
        admin.describeTopics(admin.listTopics().names().get()).allTopicNames().get();
        admin.listOffsets(Map.of(FIRST, OffsetSpec.latest())).all().get();
        admin.describeProducers(List.of(FIRST)).all().get();
        admin.listTransactions().all().get();
        admin.describeTransactions(PROTOCOLS).all().get();
        admin.listPartitionReassignments().reassignments().get();
        admin.electLeaders(ElectionType.PREFERRED, Set.of(FIRST)).partitions().get();
        admin.describeAcls(AclBindingFilter.ANY).values().get();
        admin.describeClientQuotas(ClientQuotaFilter.all()).entities().get();
        admin.describeUserScramCredentials().all().get();
        admin.describeConfigs(admin.listConfigResources().all().get()).all().get();
        var topic = new ConfigResource(ConfigResource.Type.TOPIC, "in");
        var change = new AlterConfigOp(new ConfigEntry("retention.ms", "86400000"), AlterConfigOp.OpType.SET);
        admin.incrementalAlterConfigs(Map.of(topic, List.of(change))).all().get();
        admin.createPartitions(Map.of("in", NewPartitions.increaseTo(3))).all().get();
        admin.deleteRecords(Map.of(FIRST, RecordsToDelete.beforeOffset(1))).all().get();
        for (var directory : admin.describeLogDirs(List.of(node)).allDescriptions().get().get(node).values()) {
            System.out.println("cordoned " + directory.isCordoned());
        }
        var group = new ConfigResource(ConfigResource.Type.GROUP, "consumer");
        var configs = admin.describeConfigs(List.of(group)).all().get().get(group);
        System.out.println("session " + configs.get("consumer.session.timeout.ms").value());
        System.out.println("groups " + admin.listGroups().all().get().stream().map(GroupListing::groupId).sorted().toList());
        admin.deleteConsumerGroups(List.of("reader")).all().get();
        admin.deleteTopics(List.of("out")).all().get();
    }

    static void share() {
        var settings = settings("group.id", "shared");
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("in"));
            while (true) consumer.poll(POLL);
        } catch (KafkaException error) {
            System.out.println(error);
        }
    }

    static List<String> read(KafkaConsumer<String, String> consumer, int count) {
        var values = new ArrayList<String>();
        while (values.size() < count) consumer.poll(POLL).forEach(record -> values.add(record.value()));
        return values;
    }

    static KafkaProducer<String, String> producer(Map<String, Object> settings) {
        return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    }

    static KafkaConsumer<String, String> consumer(Map<String, Object> settings) {
        settings.putAll(Map.of("auto.offset.reset", "earliest", "enable.auto.commit", "false"));
        return new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }

    static Map<String, Object> settings(String... pairs) {
        var settings = new HashMap<String, Object>(Map.of("bootstrap.servers", address));
        for (int i = 0; i < pairs.length; i += 2) settings.put(pairs[i], pairs[i + 1]);
        return settings;
    }
}
