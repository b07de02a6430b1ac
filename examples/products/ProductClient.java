import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.*;

/**
 * Client of a product, with its workload and checks. The client lives through all faults, as an
 * application would, and the scripts control it over HTTP.
 */
public abstract class ProductClient {
    static final String ZK_HOSTS = System.getenv("ZK_HOSTS");
    private static final long TIMEOUT_S = 180;
    private static final long INTERVAL_MS = 500;

    /** Ids of the requests that the product has acknowledged. */
    final Set<Long> acknowledged = new ConcurrentSkipListSet<>();

    private final AtomicLong nextId = new AtomicLong();
    private final List<Worker> workers = new ArrayList<>();

    /** Waits for the product, and creates what the workload needs. */
    abstract void setUp() throws Exception;

    /** Sends one ordinary request, such as a write. Each attempt has a new id. */
    abstract void request(long id) throws Exception;

    /** Performs one operation for which the product needs ZooKeeper. */
    abstract void coordinate(long id) throws Exception;

    /** Kills one of the product's processes, checks the reaction, and starts the process again. */
    abstract String failOver() throws Exception;

    /** Returns a summary, or throws an AssertionError if the product's result is wrong. */
    abstract String verify() throws Exception;

    /** Damages the product's state, to show that the verification can fail. */
    abstract void damage() throws Exception;

    void serve() throws IOException {
        try {
            setUp();
        } catch (Throwable error) {
            error.printStackTrace();
            // The product's threads would keep the JVM running.
            Runtime.getRuntime().halt(1);
        }
        var server = HttpServer.create(new InetSocketAddress("127.0.0.1", 7000), 0);
        server.createContext("/", exchange -> {
            int status = 200;
            String text;
            try {
                text = run(exchange.getRequestURI().getPath());
            } catch (Throwable error) {
                error.printStackTrace();
                status = 500;
                text = error.toString();
            }
            exchange.sendResponseHeaders(status, 0);
            exchange.getResponseBody().write(text.indent(0).getBytes());
            exchange.close();
        });
        server.start();
    }

    private String run(String command) throws Exception {
        return switch (command) {
            case "/ready" -> "";
            case "/start" -> {
                workers.add(new Worker("request", id -> {
                    request(id);
                    acknowledged.add(id);
                }));
                workers.add(new Worker("coordination", this::coordinate));
                workers.forEach(Thread::start);
                takePauses();
                yield "";
            }
            case "/pauses" -> takePauses();
            case "/fail-over" -> {
                String result = failOver();
                takePauses();
                yield "failover: " + result;
            }
            case "/verify" -> {
                workers.forEach(worker -> worker.isStopping = true);
                await("the workload to stop", () -> workers.stream().noneMatch(Thread::isAlive));
                workers.clear();
                yield "verified: " + verify();
            }
            case "/detect-damage" -> detectDamage();
            default -> throw new IllegalArgumentException("unknown command " + command);
        };
    }

    /** Waits until all operations succeed again, and returns the longest since the last call. */
    private String takePauses() throws Exception {
        var text = new StringJoiner("  ");
        for (Worker worker : workers) {
            long goal = worker.successes + 3;
            await("a successful " + worker.getName(), () -> worker.successes >= goal);
        }
        for (Worker worker : workers) {
            double seconds = worker.longestNs.getAndSet(0) / 1e9;
            text.add(String.format(Locale.ROOT, "%s %4.1f s", worker.getName(), seconds));
        }
        return text.toString();
    }

    private String detectDamage() throws Exception {
        damage();
        try {
            verify();
        } catch (AssertionError expected) {
            return "deliberate damage detected: " + expected.getMessage();
        }
        throw new AssertionError("the verification passed after deliberate damage");
    }

    private interface Operation {
        void run(long id) throws Exception;
    }

    /** Thread that repeats an operation, and times it from its first attempt to its success. */
    private class Worker extends Thread {
        final Operation operation;
        final AtomicLong longestNs = new AtomicLong();
        volatile long successes;
        volatile boolean isStopping;

        Worker(String name, Operation operation) {
            super(name);
            this.operation = operation;
        }

        @Override
        public void run() {
            try {
                while (!isStopping) {
                    long start = System.nanoTime();
                    retry(getName(), () -> operation.run(nextId.incrementAndGet()));
                    longestNs.accumulateAndGet(System.nanoTime() - start, Math::max);
                    successes++;
                    Thread.sleep(INTERVAL_MS);
                }
            } catch (Exception error) {
                throw new IllegalStateException(error);
            }
        }
    }

    /** Checks that `found` has each acknowledged id, and no id twice. */
    void checkIds(String place, List<Long> found) {
        var distinct = new HashSet<>(found);
        var lost = acknowledged.stream().filter(id -> !distinct.contains(id)).toList();
        check(lost.isEmpty(), "%s lacks %d of %d acknowledged ids, such as %s".formatted(
            place, lost.size(), acknowledged.size(), lost.stream().limit(5).toList()));
        check(distinct.size() == found.size(), place + " has duplicates");
    }

    static void check(boolean condition, String failure) {
        if (!condition) throw new AssertionError(failure);
    }

    interface Action {
        void run() throws Exception;
    }

    static void retry(String goal, Action action) throws Exception {
        await(goal, () -> {
            action.run();
            return true;
        });
    }

    /** Polls until the condition holds. An exception counts as false. */
    static void await(String goal, Callable<Boolean> condition) throws Exception {
        long start = System.nanoTime();
        String cause = "";
        while (System.nanoTime() - start < TimeUnit.SECONDS.toNanos(TIMEOUT_S)) {
            try {
                if (condition.call()) return;
            } catch (Exception error) {
                if (!cause.equals(": " + error)) System.err.println(goal + ": " + error);
                cause = ": " + error;
            }
            Thread.sleep(200);
        }
        throw new TimeoutException("timed out waiting for " + goal + cause);
    }

    /** Runs zklab with arguments that are separated by spaces, and returns its output. */
    static String zklab(String arguments) throws Exception {
        var command = new ProcessBuilder(("zklab " + arguments).split(" "));
        Process process = command.redirectErrorStream(true).start();
        String output = new String(process.getInputStream().readAllBytes());
        if (process.waitFor() != 0) throw new IOException("zklab " + arguments + ": " + output);
        return output.strip();
    }

    /** Sends a GET request, or a POST request if `json` is not null. Throws on an error status. */
    static String http(String url, String json) throws IOException {
        var connection = URI.create(url).toURL().openConnection();
        connection.setReadTimeout(60_000);
        if (json != null) {
            connection.setDoOutput(true);
            connection.setRequestProperty("Content-Type", "application/json");
            connection.getOutputStream().write(json.getBytes());
        }
        try (var body = connection.getInputStream()) {
            return new String(body.readAllBytes());
        }
    }
}
