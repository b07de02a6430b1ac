import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.zookeeper.WatchedEvent;
import org.apache.zookeeper.Watcher;

/**
 * A service stops receiving configuration changes after its session has expired.
 *
 * <p>Curator replaces an expired session silently, but the new session has no watches. Modelled on
 * SOLR-11932 and HBASE-23340.
 */
public final class LostWatch implements Watcher {
    private final CuratorFramework client;
    private final ExecutorService reloader = Executors.newSingleThreadExecutor();
    private volatile String config = "";

    private LostWatch(CuratorFramework client, boolean isFixed) {
        this.client = client;
        if (isFixed) {
            client.getConnectionStateListenable()
                    .addListener(
                            (unused, state) -> {
                                if (state == ConnectionState.RECONNECTED) {
                                    reloader.submit(this::reload);
                                }
                            });
        }
    }

    private String reload() throws Exception {
        config = new String(client.getData().usingWatcher(this).forPath("/config"));
        return config;
    }

    @Override
    public void process(WatchedEvent event) {
        if (event.getType() == Event.EventType.NodeDataChanged) {
            reloader.submit(this::reload);
        }
    }

    public static void main(String[] args) throws Exception {
        boolean isFixed = Common.isFixed(args);
        CuratorFramework client = Common.connect();
        Common.createIfMissing(client, "/config");
        LostWatch service = new LostWatch(client, isFixed);
        service.reloader.submit(service::reload).get();
        Thread.sleep(200); // The service runs.
        client.setData().forPath("/config", "new".getBytes());

        Common.exit(
                Common.eventually(() -> service.config.equals("new")),
                "the service still has the old configuration");
    }
}
