import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.recipes.atomic.DistributedAtomicLong;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.queue.SimpleDistributedQueue;
import org.apache.curator.retry.RetryNTimes;
import org.apache.zookeeper.KeeperException;

/**
 * Runs one of Curator's recipes and checks its result, for `zklab test --sweep`. The argument is
 * lock, election, queue or counter. It uses Common.java from ../bugs.
 *
 * <p>The recipes are used as documented. An exception is not a finding: the operation then counts
 * as possibly applied, or is repeated where that is safe.
 */
public final class CuratorRecipes {
    /** Time after which a contender counts as stuck. */
    private static final int DEADLINE_SECONDS = 45;

    /** Start and end of each turn during which the holder kept its connection. */
    private static final List<long[]> TURNS = new CopyOnWriteArrayList<>();

    /** A recipe that runs an action while it excludes other contenders. */
    private interface Exclusion {
        void run(CuratorFramework client, Callable<?> action) throws Exception;
    }

    public static void main(String[] args) throws Exception {
        switch (args.length == 1 ? args[0] : "") {
            case "lock" -> contend(CuratorRecipes::lock);
            case "election" -> contend(CuratorRecipes::election);
            case "queue" -> queue();
            case "counter" -> counter();
            default -> {
                System.err.println("expected one argument: lock, election, queue or counter");
                System.exit(2);
            }
        }
    }

    private static void lock(CuratorFramework client, Callable<?> action) throws Exception {
        InterProcessMutex mutex = new InterProcessMutex(client, "/lock");
        while (!mutex.isOwnedByCurrentThread()) {
            try {
                mutex.acquire();
            } catch (KeeperException e) {
                System.err.println("acquiring again after " + e);
            }
        }
        action.call();
        mutex.release();
    }

    private static void election(CuratorFramework client, Callable<?> action) throws Exception {
        try (LeaderLatch latch = new LeaderLatch(client, "/lock")) {
            latch.start();
            latch.await();
            action.call();
        }
    }

    /**
     * Checks that two contenders each get a turn, that their turns do not overlap while both keep
     * their connections, and that no contender is left behind.
     */
    private static void contend(Exclusion recipe) throws Exception {
        List<CuratorFramework> clients = List.of(Common.connect(), Common.connect());
        Common.createIfMissing(clients.get(0), "/lock");
        List<Callable<Void>> contenders = new ArrayList<>();
        for (CuratorFramework client : clients) {
            contenders.add(
                    () -> {
                        recipe.run(client, () -> criticalSection(client));
                        return null;
                    });
        }
        ExecutorService pool = Executors.newCachedThreadPool();
        for (Future<Void> result : pool.invokeAll(contenders, DEADLINE_SECONDS, TimeUnit.SECONDS)) {
            try {
                result.get();
            } catch (Exception e) {
                Common.exit(false, "a contender did not finish: " + e);
            }
        }
        if (TURNS.size() == 2
                && TURNS.get(0)[0] < TURNS.get(1)[1]
                && TURNS.get(1)[0] < TURNS.get(0)[1]) {
            Common.exit(false, "two holders at the same time");
        }
        Common.exit(
                Common.eventually(() -> clients.get(0).getChildren().forPath("/lock").isEmpty()),
                "a contender's znode is left behind");
    }

    private static Void criticalSection(CuratorFramework client) throws Exception {
        AtomicInteger changes = new AtomicInteger();
        client.getConnectionStateListenable()
                .addListener((unused, state) -> changes.incrementAndGet());
        long start = System.nanoTime();
        Thread.sleep(200);
        long end = System.nanoTime();
        // A holder can rely on its lock only until its connection is suspended. The round trip
        // reveals a connection that has failed silently.
        client.checkExists().forPath("/lock");
        if (changes.get() == 0) {
            TURNS.add(new long[] {start, end});
        }
        return null;
    }

    /** Checks that every item is delivered exactly once. */
    private static void queue() throws Exception {
        SimpleDistributedQueue queue = new SimpleDistributedQueue(Common.connect(), "/queue");
        List<String> offered = List.of("a", "b");
        for (String item : offered) {
            queue.offer(item.getBytes());
        }
        List<String> delivered = new ArrayList<>();
        for (byte[] item = queue.poll(); item != null; item = queue.poll()) {
            delivered.add(new String(item));
        }
        Common.exit(delivered.equals(offered), "offered " + offered + ", delivered " + delivered);
    }

    /** Checks that the value equals the number of increments that reported success. */
    private static void counter() throws Exception {
        DistributedAtomicLong counter =
                new DistributedAtomicLong(Common.connect(), "/counter", new RetryNTimes(10, 10));
        int succeeded = 0;
        for (int i = 0; i < 3; i++) {
            succeeded += counter.increment().succeeded() ? 1 : 0;
        }
        long value = counter.get().postValue();
        Common.exit(value == succeeded, succeeded + " increments resulted in the value " + value);
    }
}
