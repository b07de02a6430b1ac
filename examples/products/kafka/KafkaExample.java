import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

/** Each acknowledged message is consumed once, topics can be created, the controller fails over. */
public class KafkaExample extends ProductClient {
    final Map<String, Object> config = Map.of("bootstrap.servers", "127.0.0.1:9091,127.0.0.1:9092",
        // Otherwise the admin client may know only the broker that is killed next.
        "metadata.max.age.ms", 2000);
    final List<TopicPartition> partitions =
        List.of(new TopicPartition("main", 0), new TopicPartition("main", 1));
    final Admin admin = Admin.create(config);
    final Producer<Long, Long> producer =
        new KafkaProducer<>(config, new LongSerializer(), new LongSerializer());

    public static void main(String[] args) throws Exception {
        new KafkaExample().serve();
    }

    void setUp() throws Exception {
        await("two brokers", () -> admin.describeCluster().nodes().get().size() == 2);
        admin.createTopics(List.of(new NewTopic("main", 2, (short) 2))).all().get();
    }

    void request(long id) throws Exception {
        producer.send(new ProducerRecord<>("main", id, id)).get();
    }

    void coordinate(long id) throws Exception {
        admin.createTopics(List.of(new NewTopic("topic" + id, 1, (short) 1))).all().get();
        admin.deleteTopics(List.of("topic" + id)).all().get();
    }

    String failOver() throws Exception {
        awaitReplicas();
        int old = controller(), next = 3 - old;
        zklab("kill broker" + old);
        await("a new controller", () -> controller() == next);
        zklab("start broker" + old);
        await("two brokers", () -> admin.describeCluster().nodes().get().size() == 2);
        awaitReplicas();
        return "the controller moved from broker " + old + " to " + next;
    }

    String verify() throws Exception {
        var found = new ArrayList<Long>();
        var longs = new LongDeserializer();
        try (var consumer = new KafkaConsumer<>(config, longs, longs)) {
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);
            var ends = consumer.endOffsets(partitions);
            await("the end of the topic", () -> {
                consumer.poll(Duration.ofSeconds(1)).forEach(record -> found.add(record.value()));
                return partitions.stream().allMatch(one -> consumer.position(one) >= ends.get(one));
            });
        }
        checkIds("the topic", found);
        return acknowledged.size() + " messages were consumed once";
    }

    void damage() throws Exception {
        admin.deleteRecords(Map.of(partitions.get(0), RecordsToDelete.beforeOffset(3))).all().get();
    }

    int controller() throws Exception {
        return admin.describeCluster().controller().get().id();
    }

    void awaitReplicas() throws Exception {
        await("two in-sync replicas", () -> admin.describeTopics(List.of("main")).allTopicNames()
            .get().get("main").partitions().stream().allMatch(one -> one.isr().size() == 2));
    }
}
