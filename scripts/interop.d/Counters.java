import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.leader.LeaderLatchListener;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.ZooKeeper;

/** One client for each argument ADDRESS,TIMEOUT_MS,PATH: it holds a latch, counts a version up, and prints what it feels. */
public class Counters {
    public static void main(String[] args) {
        for (int i = 0; i < args.length; i++) {
            int number = i;
            new Thread(() -> {
                try {
                    count(number, args[number].split(","));
                } catch (Exception e) {
                    System.out.println(number + " error " + e);
                }
            }).start();
        }
    }

    static void count(int number, String[] words) throws Exception {
        CuratorFramework client = CuratorFrameworkFactory.builder().connectString(words[0]).ensembleTracker(false)
            .sessionTimeoutMs(Integer.parseInt(words[1])).retryPolicy(new RetryForever(50)).build();
        client.getConnectionStateListenable().addListener((c, state) -> {
            if (!state.isConnected()) System.out.println(number + " lost connection");
        });
        client.start();
        String path = client.create().forPath(words[2]);
        LeaderLatch latch = new LeaderLatch(client, path + "-latch");
        latch.addListener(new LeaderLatchListener() {
            public void isLeader() {}
            public void notLeader() { System.out.println(number + " lost latch"); }
        });
        latch.start();
        latch.await();
        for (int version = 0; ; Thread.sleep(10)) {
            // Past Curator's own retries, which would repeat a write whose outcome is unknown.
            ZooKeeper plain = client.getZookeeperClient().getZooKeeper();
            long begin = System.nanoTime();
            try {
                version = plain.setData(path, new byte[0], version).getVersion();
                System.out.println(number + " waited " + (System.nanoTime() - begin) / 1e6);
            } catch (KeeperException.ConnectionLossException | KeeperException.SessionExpiredException e) {
                int now = client.checkExists().forPath(path).getVersion();
                if (now != version && now != version + 1) throw new IllegalStateException("version " + now + " after " + version);
                version = now;
            }
        }
    }
}
