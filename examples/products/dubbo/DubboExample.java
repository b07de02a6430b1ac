import example.Identity;
import java.util.*;
import org.apache.dubbo.config.ReferenceConfig;
import org.apache.dubbo.rpc.cluster.ClusterInvoker;

/** The consumer follows providers that go offline, come online, die and restart. */
public class DubboExample extends ProductClient {
    final ReferenceConfig<Identity> reference = new ReferenceConfig<>();

    public static void main(String[] args) throws Exception {
        new DubboExample().serve();
    }

    void setUp() throws Exception {
        for (int port : List.of(22221, 22222)) {
            retry("a provider", () -> http("http://127.0.0.1:" + port + "/ready", null));
        }
        reference.setInterface(Identity.class);
        reference.setLoadbalance("roundrobin");
        Provider.bootstrap("consumer", 22220).reference(reference).start();
        await("both providers", () -> isListed(1) && isListed(2));
    }

    void request(long id) {
        reference.get().number();
    }

    synchronized void coordinate(long id) throws Exception {
        setOnline(!isListed(2));
    }

    synchronized String failOver() throws Exception {
        setOnline(true);
        zklab("kill provider1");
        await("provider 1 to disappear", () -> !isListed(1));
        zklab("start provider1");
        await("a response of provider 1", () -> reference.get().number() == 1);
        return "the dead provider disappeared, and its successor was called";
    }

    String verify() throws Exception {
        setOnline(true);
        var responders = new TreeSet<Integer>();
        for (int i = 0; i < 2000 && responders.size() < 2; i++) {
            responders.add(reference.get().number());
        }
        check(responders.size() == 2, "the consumer calls only provider " + responders);
        return acknowledged.size() + " calls; the consumer calls both providers";
    }

    void damage() throws Exception {
        zklab("cli delete /services/provider/127.0.0.1:20881");
        await("provider 1 to disappear", () -> !isListed(1));
    }

    void setOnline(boolean isOnline) throws Exception {
        http("http://127.0.0.1:22222/" + (isOnline ? "online" : "offline"), null);
        await("the change of provider 2", () -> isListed(2) == isOnline);
    }

    /** Returns true if the consumer has the provider's address, even if that is unreachable. */
    boolean isListed(int provider) {
        return ((ClusterInvoker<?>) reference.getInvoker()).getDirectory().getAllInvokers().stream()
            .anyMatch(invoker -> invoker.getUrl().getPort() == 20880 + provider);
    }
}
