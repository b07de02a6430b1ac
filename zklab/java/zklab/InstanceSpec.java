package zklab;

import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/**
 * Settings of one server, in place of Curator's class of this name. A null or negative value
 * selects the default. The lab chooses the election and quorum ports, so those arguments are
 * ignored.
 */
public final class InstanceSpec {
    private static final String HOST = "127.0.0.1";
    /** Range of the chosen ports. Linux gives outgoing connections higher ones. */
    private static final int PORT_MIN = 10_000, PORT_MAX = 32_000;
    private static final int PORT_ATTEMPTS = 100;

    private final int port;
    private final int serverId;
    private final boolean deletesData;
    private final List<String> options = new ArrayList<>();
    private File dataDirectory;

    /** Returns the default settings, with a free port. */
    public static InstanceSpec newInstanceSpec() {
        return new InstanceSpec(null, -1, -1, -1, true, -1);
    }

    /** Returns a port that is free now. */
    public static int getRandomPort() {
        return findFreePorts(1);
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
        this.dataDirectory = dataDirectory;
        this.port = port > 0 ? port : getRandomPort();
        this.serverId = Math.max(serverId, 1);
        this.deletesData = deletesData;
        if (tickTimeMs > 0) {
            options.add("--tick=" + tickTimeMs + "ms");
        }
        if (maxClientCnxns >= 0) {
            options.add("--set=maxClientCnxns=" + maxClientCnxns);
        }
        if (settings != null) {
            settings.forEach((key, value) -> options.add("--set=" + key + "=" + value));
        }
    }

    public int getPort() {
        return port;
    }

    public int getServerId() {
        return serverId;
    }

    public String getConnectString() {
        return HOST + ":" + port;
    }

    /** Returns the directory whose subdirectory n1 holds the server's files. */
    public synchronized File getDataDirectory() {
        try {
            if (dataDirectory == null) {
                dataDirectory = Files.createTempDirectory("zklab-data-").toFile();
            }
            return dataDirectory;
        } catch (IOException e) {
            throw new UncheckedIOException("failed to create a data directory", e);
        }
    }

    @Override
    public String toString() {
        return "server " + serverId + " at " + getConnectString();
    }

    /** Returns the options of {@code zklab up} for a lab that has only this server. */
    String[] standaloneOptions() {
        String data = "--data=" + getDataDirectory().getAbsolutePath();
        return Stream.concat(Stream.of("--nodes=1", "--publish=" + port, data), options.stream())
                .toArray(String[]::new);
    }

    synchronized void deleteDataIfRequested() throws IOException {
        if (!deletesData || dataDirectory == null || !dataDirectory.exists()) {
            return;
        }
        try (Stream<Path> files = Files.walk(dataDirectory.toPath())) {
            for (Path file : files.sorted(Comparator.reverseOrder()).toArray(Path[]::new)) {
                Files.delete(file);
            }
        }
    }

    /** Returns the first of this many consecutive ports that are free now. */
    static int findFreePorts(int count) {
        return ThreadLocalRandom.current()
                .ints(PORT_ATTEMPTS, PORT_MIN, PORT_MAX)
                .filter(first -> IntStream.range(first, first + count).allMatch(InstanceSpec::isFree))
                .findFirst()
                .orElseThrow(() -> new IllegalStateException("found no free port on " + HOST));
    }

    private static boolean isFree(int port) {
        try (ServerSocket socket = new ServerSocket()) {
            socket.bind(new InetSocketAddress(HOST, port));
            return true;
        } catch (IOException e) {
            return false;
        }
    }
}
