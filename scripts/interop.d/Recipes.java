import java.io.Closeable;
import java.lang.reflect.Array;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.listen.Listenable;
import org.apache.curator.framework.recipes.atomic.DistributedAtomicLong;
import org.apache.curator.framework.recipes.cache.TreeCache;
import org.apache.curator.framework.recipes.cache.TreeCacheEvent;
import org.apache.curator.framework.recipes.cache.TreeCacheListener;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.nodes.PersistentNode;
import org.apache.curator.retry.RetryOneTime;
import org.apache.curator.retry.RetryNTimes;
import org.apache.zookeeper.CreateMode;

/** Curator's recipes on a live ensemble: arguments are two connect strings and a path. */
public class Recipes {
    static void check(boolean condition, String what) {
        if (!condition) {
            throw new AssertionError(what);
        }
    }

    static CuratorFramework client(String servers) throws Exception {
        CuratorFramework c = CuratorFrameworkFactory.builder().connectString(servers).sessionTimeoutMs(8000)
            .connectionTimeoutMs(8000).retryPolicy(new RetryOneTime(100)).build();
        c.start();
        check(c.blockUntilConnected(20, TimeUnit.SECONDS), "not connected to " + servers);
        return c;
    }

    /** Starts a CuratorCache, which uses a persistent watch. Reflection lets this file compile with Curator 2 and 4. */
    static Closeable startCuratorCache(CuratorFramework client, String path, TreeCacheListener listener) throws Exception {
        String name = "org.apache.curator.framework.recipes.cache.CuratorCache";
        Class<?> type = Class.forName(name);
        Class<?> builderType = Class.forName(name + "ListenerBuilder");
        Object options = Array.newInstance(Class.forName(name + "$Options"), 0);
        Object cache = type.getMethod("build", CuratorFramework.class, String.class, options.getClass()).invoke(null, client, path, options);
        Object builder = Class.forName(name + "Listener").getMethod("builder").invoke(null);
        builderType.getMethod("forTreeCache", CuratorFramework.class, TreeCacheListener.class).invoke(builder, client, listener);
        ((Listenable<Object>) type.getMethod("listenable").invoke(cache)).addListener(builderType.getMethod("build").invoke(builder));
        type.getMethod("start").invoke(cache);
        return (Closeable) cache;
    }

    static Closeable startTreeCache(CuratorFramework client, String path, TreeCacheListener listener) throws Exception {
        TreeCache cache = new TreeCache(client, path);
        cache.getListenable().addListener(listener);
        return cache.start();
    }

    static void checkCache(CuratorFramework one, CuratorFramework two, String path, boolean persistent) throws Exception {
        CountDownLatch created = new CountDownLatch(10);
        CountDownLatch deleted = new CountDownLatch(10);
        one.create().forPath(path);
        two.sync().forPath(path);
        TreeCacheListener listener = (client, event) -> {
            if (event.getType() == TreeCacheEvent.Type.NODE_ADDED && !event.getData().getPath().equals(path)) {
                created.countDown();
            } else if (event.getType() == TreeCacheEvent.Type.NODE_REMOVED) {
                deleted.countDown();
            }
        };
        try (Closeable cache = persistent ? startCuratorCache(two, path, listener) : startTreeCache(two, path, listener)) {
            for (int n = 0; n < 10; n++) {
                one.create().forPath(path + "/" + n, new byte[] {(byte) n});
            }
            check(created.await(20, TimeUnit.SECONDS), "the cache sees the creates");
            for (int n = 0; n < 10; n++) {
                one.delete().forPath(path + "/" + n);
            }
            check(deleted.await(20, TimeUnit.SECONDS), "the cache sees the deletes");
        }
    }

    public static void main(String[] args) throws Exception {
        CuratorFramework one = client(args[0]);
        CuratorFramework two = client(args[1]);
        String path = args[2];
        one.create().creatingParentContainersIfNeeded().forPath(path);

        LeaderLatch first = new LeaderLatch(one, path + "/latch", "one");
        LeaderLatch second = new LeaderLatch(two, path + "/latch", "two");
        first.start();
        check(first.await(20, TimeUnit.SECONDS), "the first latch leads");
        second.start();
        check(!second.await(200, TimeUnit.MILLISECONDS), "the second latch waits");
        first.close();
        check(second.await(20, TimeUnit.SECONDS), "the second latch leads after the first");
        second.close();
        System.out.println("ok leader latch");

        AtomicInteger inside = new AtomicInteger();
        AtomicInteger turns = new AtomicInteger();
        Thread[] threads = new Thread[4];
        for (int n = 0; n < threads.length; n++) {
            InterProcessMutex mutex = new InterProcessMutex(n % 2 == 0 ? one : two, path + "/lock");
            threads[n] = new Thread(() -> {
                try {
                    for (int turn = 0; turn < 5; turn++) {
                        mutex.acquire();
                        check(inside.incrementAndGet() == 1, "one at a time");
                        turns.incrementAndGet();
                        inside.decrementAndGet();
                        mutex.release();
                    }
                } catch (Exception e) {
                    throw new RuntimeException(e);
                }
            });
            threads[n].start();
        }
        for (Thread thread : threads) {
            thread.join(30000);
        }
        check(turns.get() == 20, "all turns taken: " + turns);
        System.out.println("ok lock");

        checkCache(one, two, path + "/tree-cache", false);
        if (!Boolean.getBoolean("beforeCurator5")) {
            checkCache(one, two, path + "/curator-cache", true);
        }
        System.out.println("ok cache");

        PersistentNode node = new PersistentNode(two, CreateMode.EPHEMERAL, false, path + "/node", "n".getBytes());
        node.start();
        check(node.waitForInitialCreate(20, TimeUnit.SECONDS), "the ephemeral node is made");
        one.sync().forPath(path);
        check(one.checkExists().forPath(path + "/node").getEphemeralOwner() == two.getZookeeperClient().getZooKeeper().getSessionId(),
            "its owner is the session");
        node.close();
        DistributedAtomicLong number = new DistributedAtomicLong(one, path + "/number", new RetryNTimes(10, 10));
        for (int n = 0; n < 10; n++) {
            check(number.increment().succeeded(), "increment");
        }
        check(number.get().postValue() == 10, "the sum");
        one.inTransaction().create().forPath(path + "/tx").and().setData().forPath(path + "/tx", "x".getBytes())
            .and().delete().forPath(path + "/tx").and().commit();
        System.out.println("ok node, number, transaction");
        one.close();
        two.close();
    }
}
