package zklab;

import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;

/**
 * Settings of one server, in place of Curator's class of this name. A null or negative value
 * selects the default. A lab's servers talk to each other at their own addresses, so they do not
 * open the election and quorum ports.
 */
public class InstanceSpec {
    static final String LOOPBACK = "127.0.0.1";
    /** Range of the chosen ports. Linux gives outgoing connections higher ones. */
    private static final int PORT_MIN = 10_000, PORT_MAX = 32_000;
    private static final int PORT_ATTEMPTS = 100;
    /** Offset of the next port to try. Counting keeps this JVM from choosing a port twice. */
    private static final AtomicInteger NEXT_PORT =
            new AtomicInteger(ThreadLocalRandom.current().nextInt(PORT_MAX - PORT_MIN));
    private static final AtomicInteger NEXT_SERVER_ID = new AtomicInteger(1);

    private final File dataDirectory;
    private final int port;
    private final int electionPort;
    private final int quorumPort;
    private final boolean deletesData;
    private final int serverId;
    private final int tickTimeMs;
    private final int maxClientCnxns;
    private final Map<String, Object> settings;
    private final String hostname;

    /** Returns the default settings, with a free port. */
    public static InstanceSpec newInstanceSpec() {
        return new InstanceSpec(null, -1, -1, -1, true, -1);
    }

    /** Returns a port that is free now. */
    public static int getRandomPort() {
        return findFreePorts(1);
    }

    /** Makes the default server ids start at 1 again. */
    public static void reset() {
        NEXT_SERVER_ID.set(1);
    }

    public InstanceSpec(
            File dataDirectory, int port, int electionPort, int quorumPort, boolean deletesData, int serverId) {
        this(dataDirectory, port, electionPort, quorumPort, deletesData, serverId, -1, -1);
    }

    public InstanceSpec(
            File dataDirectory, int port, int electionPort, int quorumPort, boolean deletesData, int serverId,
            int tickTimeMs, int maxClientCnxns) {
        this(dataDirectory, port, electionPort, quorumPort, deletesData, serverId, tickTimeMs, maxClientCnxns, null);
    }

    /** The entries of {@code settings} are added to the server's zoo.cfg. */
    public InstanceSpec(
            File dataDirectory, int port, int electionPort, int quorumPort, boolean deletesData, int serverId,
            int tickTimeMs, int maxClientCnxns, Map<String, Object> settings) {
        this(dataDirectory, port, electionPort, quorumPort, deletesData, serverId, tickTimeMs, maxClientCnxns,
                settings, null);
    }

    /** The server listens at the address of {@code hostname}, which must belong to this host. */
    public InstanceSpec(
            File dataDirectory, int port, int electionPort, int quorumPort, boolean deletesData, int serverId,
            int tickTimeMs, int maxClientCnxns, Map<String, Object> settings, String hostname) {
        this.dataDirectory = dataDirectory != null ? dataDirectory : createTempDirectory("zklab-data-");
        this.port = port > 0 ? port : getRandomPort();
        this.electionPort = electionPort >= 0 ? electionPort : getRandomPort();
        this.quorumPort = quorumPort >= 0 ? quorumPort : getRandomPort();
        this.deletesData = deletesData;
        this.serverId = serverId >= 0 ? serverId : NEXT_SERVER_ID.getAndIncrement();
        this.tickTimeMs = tickTimeMs > 0 ? tickTimeMs : -1;
        this.maxClientCnxns = Math.max(maxClientCnxns, -1);
        this.settings = settings == null ? Map.of() : Collections.unmodifiableMap(new LinkedHashMap<>(settings));
        this.hostname = hostname != null ? hostname : LOOPBACK;
    }

    public File getDataDirectory() {
        return dataDirectory;
    }

    public int getPort() {
        return port;
    }

    public int getElectionPort() {
        return electionPort;
    }

    public int getQuorumPort() {
        return quorumPort;
    }

    public boolean deleteDataDirectoryOnClose() {
        return deletesData;
    }

    public int getServerId() {
        return serverId;
    }

    /** Returns the tick in milliseconds, or -1 for the default of 1 s. */
    public int getTickTime() {
        return tickTimeMs;
    }

    /** Returns the limit of connections, or -1 for the default, which is no limit in a lab. */
    public int getMaxClientCnxns() {
        return maxClientCnxns;
    }

    public Map<String, Object> getCustomProperties() {
        return settings;
    }

    public String getHostname() {
        return hostname;
    }

    public String getConnectString() {
        return hostname + ":" + port;
    }

    /** Returns true for the settings of a server with the same host name and client port. */
    @Override
    public boolean equals(Object other) {
        return other instanceof InstanceSpec && getConnectString().equals(((InstanceSpec) other).getConnectString());
    }

    @Override
    public int hashCode() {
        return getConnectString().hashCode();
    }

    @Override
    public String toString() {
        return "server " + serverId + " at " + getConnectString();
    }

    static File createTempDirectory(String prefix) {
        try {
            File directory = Files.createTempDirectory(prefix).toFile();
            // This removes the directory only if no server has used it.
            directory.deleteOnExit();
            return directory;
        } catch (IOException e) {
            throw new UncheckedIOException("failed to create a directory in java.io.tmpdir", e);
        }
    }

    /** Returns the first of this many consecutive ports that are free now. */
    static int findFreePorts(int count) {
        return IntStream.generate(() -> PORT_MIN + Math.floorMod(NEXT_PORT.getAndAdd(count), PORT_MAX - PORT_MIN))
                .limit(PORT_ATTEMPTS)
                .filter(first -> IntStream.range(first, first + count).allMatch(InstanceSpec::isFree))
                .findFirst()
                .orElseThrow(() -> new IllegalStateException("found no free port on " + LOOPBACK));
    }

    private static boolean isFree(int port) {
        try (ServerSocket socket = new ServerSocket()) {
            socket.bind(new InetSocketAddress(LOOPBACK, port));
            return true;
        } catch (IOException e) {
            return false;
        }
    }
}
