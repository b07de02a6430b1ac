import java.util.HexFormat;
import java.util.concurrent.Semaphore;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.retry.RetryOneTime;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.Watcher;
import org.apache.zookeeper.ZooDefs.Ids;
import org.apache.zookeeper.ZooKeeper;

/**
 * Creates an ephemeral znode, prints the session's id and password, and closes the session as soon as it has
 * reconnected. Arguments: a connect string, the parent's path, java or curator, and open, digest or sasl.
 */
public class ResumedClose {
    public static void main(String[] args) throws Exception {
        byte[] credentials = args[3].equals("digest") ? "ann:secret".getBytes() : null;
        Semaphore connects = new Semaphore(0);
        Watcher watcher = event -> {
            if (event.getState() == Watcher.Event.KeeperState.SyncConnected) {
                connects.release();
            }
        };

        AutoCloseable client;
        ZooKeeper zk;
        if (args[2].equals("curator")) {
            CuratorFrameworkFactory.Builder builder = CuratorFrameworkFactory.builder().connectString(args[0])
                .sessionTimeoutMs(40_000).ensembleTracker(false).retryPolicy(new RetryOneTime(100));
            CuratorFramework curator = (credentials == null ? builder : builder.authorization("digest", credentials)).build();
            curator.getConnectionStateListenable().addListener((source, state) -> connects.release(state.isConnected() ? 1 : 0));
            curator.start();
            client = curator;
            zk = curator.getZookeeperClient().getZooKeeper();
        } else {
            client = zk = new ZooKeeper(args[0], 40_000, watcher);
            if (credentials != null) {
                zk.addAuthInfo("digest", credentials);
            }
        }

        connects.acquire();
        zk.create(args[1], null, args[3].equals("open") ? Ids.OPEN_ACL_UNSAFE : Ids.CREATOR_ALL_ACL, CreateMode.PERSISTENT);
        zk.create(args[1] + "/lock", null, Ids.OPEN_ACL_UNSAFE, CreateMode.EPHEMERAL);
        System.out.println(zk.getSessionId() + " " + HexFormat.of().formatHex(zk.getSessionPasswd()));
        connects.acquire();
        client.close();
    }
}
