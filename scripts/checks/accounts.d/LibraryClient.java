import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.Watcher.Event.KeeperState;
import org.apache.zookeeper.ZooKeeper;

/**
 * Writes through Apache's client or through Curator, and prints its own times: {@code LibraryClient
 * apache|curator TIMEOUT_MS}. libraries.py describes the output.
 */
public final class LibraryClient {
    private static final int REQUEST_INTERVAL_MS = 20;
    private static final String HOSTS = System.getenv("ZK_HOSTS");

    public static void main(String[] arguments) throws Exception {
        int timeoutMs = Integer.parseInt(arguments[1]);
        if (arguments[0].equals("curator")) {
            CuratorWriter.run(timeoutMs);
        }
        while (true) {
            writeUntilExpiry(timeoutMs);
        }
    }

    private static void print(String what, long session) {
        System.out.println(what + " " + System.nanoTime() + " " + session);
    }

    private static void writeUntilExpiry(int timeoutMs) throws Exception {
        try (ZooKeeper client = new ZooKeeper(HOSTS, timeoutMs, event -> {})) {
            while (client.getState().isAlive()) {
                try {
                    client.setData("/", new byte[1], -1);
                    print("written", client.getSessionId());
                    Thread.sleep(REQUEST_INTERVAL_MS);
                } catch (KeeperException.ConnectionLossException | KeeperException.SessionExpiredException error) {
                    // The next request waits for a connection, unless the session has expired.
                }
            }
        }
    }

    /** A class of its own, so that Apache's client runs without Curator's jars. */
    private static final class CuratorWriter {
        static void run(int timeoutMs) throws Exception {
            CuratorFramework client = CuratorFrameworkFactory.newClient(HOSTS, timeoutMs, timeoutMs, new RetryForever(1));
            client.getCuratorListenable().addListener((source, event) -> {
                if (event.getWatchedEvent() != null && event.getWatchedEvent().getState() == KeeperState.SyncConnected) {
                    print("connected", 0);
                }
            });
            client.start();

            while (true) {
                client.setData().forPath("/", new byte[1]);
                print("written", client.getZookeeperClient().getZooKeeper().getSessionId());
                Thread.sleep(REQUEST_INTERVAL_MS);
            }
        }
    }
}
