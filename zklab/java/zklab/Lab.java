package zklab;

import java.io.Closeable;
import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/**
 * An ensemble that lives until it is closed, or until this JVM exits.
 *
 * <p>Each method runs the zklab command of the same name, and throws {@link IllegalStateException}
 * if the command fails. The arguments of a fault are those of its command, as in {@code
 * dropResponse("create", "/orders/*", "--nth=2")}. The program is the one that the variable {@code
 * ZKLAB} names, or the one in this jar, or else the one on the {@code PATH}.
 *
 * <p>Where zklab cannot run, Curator's test server provides the {@link #hosts}, and a command aborts
 * the test.
 */
public final class Lab implements AutoCloseable {
    private static final long PID = ProcessHandle.current().pid();
    private static final AtomicInteger NEXT_NUMBER = new AtomicInteger(1);
    private static final Set<Lab> RUNNING = ConcurrentHashMap.newKeySet();
    private static final Pattern SUBSTITUTE_OPTIONS = Pattern.compile("(?:(?:--nodes|-n)[= ]?(\\d+))?");

    private final String name = "java-" + PID + "-" + NEXT_NUMBER.getAndIncrement();
    private final List<Fault> expected = new CopyOnWriteArrayList<>();
    private final String hosts;
    /** Curator's servers where zklab cannot run, and otherwise null. */
    private final Closeable substitute;

    /** Starts a lab with these options of {@code zklab up}. The default size is 3 nodes. */
    public Lab(String... options) {
        if (!Programs.canRun()) {
            TestingCluster cluster = startSubstitute(options);
            hosts = cluster.getConnectString();
            substitute = cluster;
            return;
        }
        substitute = null;
        List<String> up = new ArrayList<>(List.of("up", "--relay", "--owner=" + PID));
        // zkd would otherwise hide a short election from most clients, which Apache does not.
        up.add("--set=leaderGapMaxMs=0");
        if (Arrays.stream(options).noneMatch(option -> option.matches("(--nodes|-n).*"))) {
            up.add("--nodes=3");
        }
        hosts = find("\\[\"relay\",\\[([^]]+)]", run(up, options)).replace("\"", "");
        RUNNING.add(this);
    }

    Lab(String hosts, Closeable substitute) {
        this.hosts = hosts;
        this.substitute = substitute;
    }

    /** Returns the connect string for the code under test. */
    public String hosts() {
        return hosts;
    }

    /** Returns the lab's name, for {@code zklab --lab NAME}. */
    public String name() {
        return name;
    }

    /** Closes the connection instead of forwarding the next matching request. */
    public Fault dropRequest(String... selection) {
        return inject(List.of("drop-request"), selection);
    }

    /** Applies the next matching request, discards its response and closes the connection. */
    public Fault dropResponse(String... selection) {
        return inject(List.of("drop-response"), selection);
    }

    /** Delays the next matching request. */
    public Fault delayRequest(Duration delay, String... selection) {
        return inject(List.of("delay", "request", delay.toMillis() + "ms"), selection);
    }

    /** Delays the response to the next matching request. */
    public Fault delayResponse(Duration delay, String... selection) {
        return inject(List.of("delay", "response", delay.toMillis() + "ms"), selection);
    }

    /** Delays the next matching watch event. */
    public Fault delayEvent(Duration delay, String... selection) {
        return inject(List.of("delay", "event", delay.toMillis() + "ms"), selection);
    }

    /** Disconnects clients (default: all): now, or after the next matching request. */
    public Fault disconnect(String... selection) {
        return inject(List.of("disconnect"), selection);
    }

    /** Expires sessions (default: all): now, or after the next matching request. */
    public Fault expire(String... selection) {
        return inject(List.of("expire"), selection.length > 0 ? selection : new String[] {"--all"});
    }

    /** Pauses an application that the lab started, until its session has expired. */
    public Fault pauseClient(String... selection) {
        return inject(List.of("pause-client"), selection);
    }

    /** Sends a client's next connection to a node, such as {@code "n2"} or {@code "leader"}. */
    public Fault route(String node, String... selection) {
        return inject(List.of("route", node), selection);
    }

    /** Kills the leader, which disconnects all clients, and waits for a new one. */
    public void killLeader() {
        run("kill-leader");
    }

    /** Kills nodes, given as names or as a role such as {@code "majority"}. */
    public void kill(String... nodes) {
        run(List.of("kill"), nodes);
    }

    /** Removes all faults, restarts the nodes that are down, and waits until all serve. */
    public void heal() {
        run("heal", "--wait");
    }

    /** Describes the faults that this object injected and that have never fired. */
    public List<String> unfired() {
        return expected.stream()
                .filter(fault -> fault.fired() == 0)
                .map(Fault::toString)
                .collect(Collectors.toList());
    }

    /** Runs any zklab command on this lab, with {@code --json}, and returns its output. */
    public String run(String... args) {
        return run(List.of(), args);
    }

    /** Tears the lab down. */
    @Override
    public void close() {
        RUNNING.remove(this);
        if (substitute == null) {
            runDespiteInterrupt("down", "--if-up");
            return;
        }
        try {
            substitute.close();
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    /** Returns the labs of this JVM that are not closed, except those of stopped test servers. */
    static Set<Lab> running() {
        return new HashSet<>(RUNNING);
    }

    /** Runs a command of a teardown, whose test may have left the thread's interrupt status set. */
    void runDespiteInterrupt(String... args) {
        boolean wasInterrupted = Thread.interrupted();
        try {
            run(args);
        } finally {
            if (wasInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    void setRunning(boolean isRunning) {
        if (isRunning) {
            RUNNING.add(this);
        } else {
            RUNNING.remove(this);
        }
    }

    /** Removes the faults of one test from a lab that further tests use. */
    void resetFaults() {
        expected.clear();
        if (substitute == null) {
            heal();
        }
    }

    /** Returns true if this platform has zklab, or Curator's servers need no other options. */
    static boolean canStart(String[] options) {
        return Programs.canRun() || SUBSTITUTE_OPTIONS.matcher(String.join(" ", options)).matches();
    }

    private static TestingCluster startSubstitute(String[] options) {
        Matcher nodes = SUBSTITUTE_OPTIONS.matcher(String.join(" ", options));
        if (!nodes.matches()) {
            throw unavailable("`zklab up " + String.join(" ", options) + "`");
        }
        TestingCluster cluster = new TestingCluster(nodes.group(1) == null ? 3 : Integer.parseInt(nodes.group(1)));
        try {
            cluster.start();
            return cluster;
        } catch (RuntimeException e) {
            throw e;
        } catch (Exception e) {
            throw new IllegalStateException("failed to start Curator's test server", e);
        }
    }

    /** Returns the exception that makes JUnit skip a test which needs zklab on another platform. */
    private static RuntimeException unavailable(String need) {
        String message = Programs.unsupportedPlatform() + ", and this test needs " + need;
        for (String type : List.of("org.opentest4j.TestAbortedException", "org.junit.AssumptionViolatedException")) {
            try {
                return (RuntimeException) Class.forName(type).getConstructor(String.class).newInstance(message);
            } catch (ReflectiveOperationException e) {
                // The suite uses another version of JUnit, or none.
            }
        }
        return new IllegalStateException(message);
    }

    private Fault inject(List<String> command, String[] selection) {
        String id = find("\"id\":\"(\\w+)\"", run(command, selection));
        Fault fault = new Fault(id, String.join(" ", concat(command, selection)));
        expected.add(fault);
        return fault;
    }

    private String run(List<String> command, String[] args) {
        List<String> words = concat(command, args);
        if (substitute != null) {
            throw unavailable("`zklab " + String.join(" ", words) + "`");
        }
        String program = Programs.zklab();
        List<String> line = new ArrayList<>(List.of(program, "--json", "--lab", name));
        line.addAll(words);
        try {
            Process process =
                    new ProcessBuilder(line)
                            .redirectInput(new File("/dev/null"))
                            .redirectErrorStream(true)
                            .start();
            String output =
                    new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
            if (process.waitFor() != 0) {
                throw new IllegalStateException(
                        "`zklab " + String.join(" ", words) + "` failed: " + output.strip());
            }
            return output;
        } catch (IOException e) {
            throw new IllegalStateException(
                    "failed to run " + program + "; put zklab on the PATH, or set ZKLAB", e);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new IllegalStateException("interrupted while waiting for zklab", e);
        }
    }

    private static List<String> concat(List<String> first, String[] rest) {
        return Stream.concat(first.stream(), Arrays.stream(rest)).collect(Collectors.toList());
    }

    /** Extracts a field from zklab's JSON, which spares users a dependency on a JSON library. */
    private static String find(String regex, String json) {
        Matcher matcher = Pattern.compile(regex).matcher(json);
        if (!matcher.find()) {
            throw new IllegalStateException("unexpected output of zklab: " + json);
        }
        return matcher.group(1);
    }

    /** A fault that is aimed at clients. */
    public final class Fault {
        private final String id;
        private final String description;

        private Fault(String id, String description) {
            this.id = id;
            this.description = description;
        }

        /** Returns how often the fault has fired. */
        public int fired() {
            return Integer.parseInt(find("\"id\":\"" + id + "\".*?\"fired\":(\\d+)", run("rules")));
        }

        /** Removes the fault, and no longer requires it to have fired. */
        public void cancel() {
            expected.remove(this);
            try {
                run("heal", id);
            } catch (IllegalStateException e) {
                // A fault that is used up no longer exists.
                if (fired() == 0) {
                    throw e;
                }
            }
        }

        @Override
        public String toString() {
            return description;
        }
    }
}
