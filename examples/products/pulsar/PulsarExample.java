import java.util.*;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.*;

/** Each acknowledged message can be read, also after a new broker has recovered the ledgers. */
public class PulsarExample extends ProductClient {
    static final String ADMIN = "http://127.0.0.1:8080/admin/v2/";
    PulsarClient client;
    Producer<Long> producer;

    public static void main(String[] args) throws Exception {
        new PulsarExample().serve();
    }

    void setUp() throws Exception {
        retry("the broker", () -> http(ADMIN + "brokers/ready", null));
        client = PulsarClient.builder().serviceUrl("pulsar://127.0.0.1:6650")
            .maxBackoffInterval(2, TimeUnit.SECONDS).build();
        // Pulsar retains only the messages that a subscription needs.
        retry("a subscription",
            () -> client.newConsumer().topic("main").subscriptionName("all").subscribe().close());
        producer = client.newProducer(Schema.INT64).topic("main").create();
    }

    void request(long id) throws Exception {
        producer.send(id);
    }

    void coordinate(long id) throws Exception {
        http(ADMIN + "namespaces/public/default/maxConsumersPerTopic", "" + (100 + id));
    }

    String failOver() throws Exception {
        zklab("kill broker");
        await("the broker to disappear",
            () -> !zklab("cli ls /loadbalance/brokers").contains("8080"));
        int before = acknowledged.size();
        zklab("start broker");
        await("a new message", () -> acknowledged.size() > before);
        return "a new broker recovered the topic";
    }

    String verify() throws Exception {
        // Without deduplication, Pulsar may store a message twice.
        var found = new HashSet<Long>();
        try (var reader = client.newReader(Schema.INT64).topic("main")
                .startMessageId(MessageId.earliest).create()) {
            while (reader.hasMessageAvailable()) {
                var message = reader.readNext(30, TimeUnit.SECONDS);
                check(message != null, "a stored message is unreadable");
                found.add(message.getValue());
            }
        }
        checkIds("the topic", List.copyOf(found));
        return acknowledged.size() + " messages were read";
    }

    void damage() throws Exception {
        zklab("cli delete /managed-ledgers/public/default/persistent/main --recursive");
        // The broker reloads the topic when it fails to record the next ledger.
        for (int i = 0; i < 6; i++) retry("a message", () -> request(0));
    }
}
