import java.util.concurrent.Callable;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.KeeperException.NodeExistsException;

/** Helpers that the Curator programs share. */
final class Common {
    /** Time after which a program counts as stuck. A Java client takes up to 2 s to reconnect. */
    private static final long DEADLINE_MS = 8_000;

    private Common() {}

    /** Returns true if the command line names the fixed version. */
    static boolean isFixed(String[] args) {
        if (args.length != 1 || !args[0].matches("buggy|fixed")) {
            System.err.println("expected one argument: buggy or fixed");
            System.exit(2);
        }
        return args[0].equals("fixed");
    }

    /** Returns a client that retries after connection loss and session expiry. */
    static CuratorFramework connect() throws InterruptedException {
        CuratorFramework client =
                CuratorFrameworkFactory.builder()
                        .connectString(System.getenv("ZK_HOSTS"))
                        .sessionTimeoutMs(15_000)
                        .retryPolicy(new RetryForever(50))
                        .ensembleTracker(false)
                        .build();
        client.start();
        client.blockUntilConnected();
        return client;
    }

    static void createIfMissing(CuratorFramework client, String path) throws Exception {
        try {
            client.create().forPath(path, new byte[0]);
        } catch (NodeExistsException e) {
            // An earlier attempt has created it.
        }
    }

    /** Returns whether the condition becomes true before the deadline. */
    static boolean eventually(Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + DEADLINE_MS * 1_000_000;
        while (!condition.call()) {
            if (System.nanoTime() > deadline) {
                return false;
            }
            Thread.sleep(20);
        }
        return true;
    }

    /** Exits with status 0 if the program's invariant holds, and with 1 otherwise. */
    static void exit(boolean holds, String violation) {
        if (!holds) {
            System.err.println("invariant violated: " + violation);
        }
        System.exit(holds ? 0 : 1);
    }
}
