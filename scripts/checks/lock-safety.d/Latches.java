import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.leader.LeaderLatchListener;
import org.apache.curator.retry.RetryForever;

/**
 * Runs Curator's LeaderLatch for isolate.py. Reads "start ID HOSTS TIMEOUT_MS BUSY PATH" and "stop
 * ID". Prints "ID acquired NANOS" and "ID lost NANOS" on the system's monotonic clock.
 */
public class Latches {
    private static final Map<String, CuratorFramework> clients = new ConcurrentHashMap<>();

    public static void main(String[] args) throws Exception {
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = in.readLine()) != null; ) {
            String[] words = line.split(" ");
            if (words[0].equals("start")) {
                start(words[1], words[2], Integer.parseInt(words[3]), words[4].equals("True"), words[5]);
            } else {
                new Thread(clients.remove(words[1])::close).start();
            }
        }
        System.exit(0);
    }

    private static void start(String id, String hosts, int timeoutMs, boolean isBusy, String path)
            throws Exception {
        CuratorFramework client = CuratorFrameworkFactory.builder().connectString(hosts)
                .sessionTimeoutMs(timeoutMs).connectionTimeoutMs(timeoutMs).ensembleTracker(false)
                .retryPolicy(new RetryForever(200)).build();
        clients.put(id, client);
        client.start();
        LeaderLatch latch = new LeaderLatch(client, path);
        latch.addListener(new LeaderLatchListener() {
            public void isLeader() {
                System.out.println(id + " acquired " + System.nanoTime());
            }

            public void notLeader() {
                System.out.println(id + " lost " + System.nanoTime());
            }
        });
        latch.start();
        if (isBusy) {
            new Thread(() -> readWhileLeading(id, client, latch, path)).start();
        }
    }

    private static void readWhileLeading(String id, CuratorFramework client, LeaderLatch latch, String path) {
        try {
            while (clients.containsKey(id)) {
                if (latch.hasLeadership()) {
                    client.checkExists().inBackground().forPath(path);
                }
                Thread.sleep(200);
            }
        } catch (Exception closed) {
            // The client was stopped.
        }
    }
}
