import org.apache.curator.framework.CuratorFramework;
import org.springframework.boot.SpringApplication;
import org.springframework.cloud.client.discovery.DiscoveryClient;

/** A consumer finds and calls a provider, a dead provider disappears, a new setting arrives. */
public class SpringExample extends ProductClient {
    DiscoveryClient discovery;
    CuratorFramework curator;
    volatile String greeting;

    public static void main(String[] args) throws Exception {
        new SpringExample().serve();
    }

    void setUp() throws Exception {
        var context = SpringApplication.run(example.Service.class,
            "--spring.application.name=consumer", "--spring.main.web-application-type=none");
        discovery = context.getBean(DiscoveryClient.class);
        curator = context.getBean(CuratorFramework.class);
        retry("the provider", this::call);
    }

    void request(long id) throws Exception {
        call();
    }

    void coordinate(long id) throws Exception {
        greeting = "hello " + id;
        curator.create().orSetData().creatingParentsIfNeeded()
            .forPath("/config/provider/greeting", greeting.getBytes());
        await("the new configuration", () -> call().equals(greeting));
    }

    String failOver() throws Exception {
        zklab("kill provider");
        await("the provider to disappear", () -> discovery.getInstances("provider").isEmpty());
        zklab("start provider");
        retry("the new provider", this::call);
        return "the dead provider disappeared, and its successor was found";
    }

    String verify() throws Exception {
        int providers = discovery.getInstances("provider").size();
        check(providers == 1, providers + " providers are registered");
        check(call().equals(greeting), "the provider has an old configuration");
        return acknowledged.size() + " calls; the provider has the latest configuration";
    }

    void damage() throws Exception {
        curator.delete().deletingChildrenIfNeeded().forPath("/services/provider");
    }

    String call() throws Exception {
        return http(discovery.getInstances("provider").get(0).getUri() + "/greeting", null);
    }
}
