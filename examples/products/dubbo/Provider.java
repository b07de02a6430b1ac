import example.Identity;
import org.apache.dubbo.config.*;
import org.apache.dubbo.config.bootstrap.DubboBootstrap;

/** Provider of a service that returns the provider's number. */
public class Provider {
    public static void main(String[] args) {
        int number = Integer.parseInt(args[0]);
        var service = new ServiceConfig<Identity>();
        service.setInterface(Identity.class);
        service.setRef(new Numbered(number));
        bootstrap("provider", 22220 + number)
            .protocol(new ProtocolConfig("dubbo", 20880 + number)).service(service).start().await();
    }

    public record Numbered(int number) implements Identity {}

    static DubboBootstrap bootstrap(String name, int qosPort) {
        var application = new ApplicationConfig(name);
        application.setQosPort(qosPort);
        application.setEnableFileCache(false);
        String hosts = ProductClient.ZK_HOSTS.replaceFirst(",", "?backup=");
        // By default, a consumer delays changes by up to 5 s, which would hide shorter pauses.
        var registry = new RegistryConfig("zookeeper://" + hosts + "&delay-notification=0");
        return DubboBootstrap.getInstance().application(application).registry(registry);
    }
}
