package zklab;

import java.io.File;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.stream.Collectors;
import java.util.stream.IntStream;

/** Servers in a lab, configured as Curator configures its own. */
final class LabServers implements Servers.Backend {
    private static final int DEFAULT_TICK_MS = 1000;
    /** The system properties that Apache ZooKeeper's server reads. zkd skips those of clients. */
    private static final String SERVER_PROPERTIES =
            "(zookeeper|jute|znode\\.container|readonlymode|fsync|java\\.security\\.(auth|krb5))\\..*";
    /** The settings and system properties whose value is the path of a file. */
    private static final String FILE_KEYS = ".*\\.(location|passwordPath|login\\.config|krb5\\.conf)";

    private final List<InstanceSpec> specs;
    /** The lab's directory, in which each node's data directory is a link to that of its spec. */
    private final Path home;
    /** One for each server, or none if the lab itself can open the servers' ports. */
    private final List<PortForwarder> forwarders = new ArrayList<>();
    private Lab lab;

    /** Starts all servers. */
    LabServers(List<InstanceSpec> specs) throws IOException {
        this.specs = specs;
        List<String> options = options(specs);
        List<InetSocketAddress> addresses = new ArrayList<>();
        for (InstanceSpec spec : specs) {
            addresses.add(address(spec));
        }
        int first = specs.get(0).getPort();
        boolean isPublished =
                IntStream.range(0, specs.size())
                        .allMatch(i -> addresses.get(i).equals(new InetSocketAddress(InstanceSpec.LOOPBACK, first + i)));
        if (isPublished) {
            options.add("--publish=" + first);
        }
        home = InstanceSpec.createTempDirectory("zklab-lab-").toPath().toAbsolutePath();
        options.add("--data=" + home);
        try {
            for (int index = 0; index < specs.size(); index++) {
                Path node = Files.createDirectory(home.resolve(name(index)));
                Files.createSymbolicLink(node.resolve("data"), prepareData(index));
            }
            lab = new Lab(options.toArray(String[]::new));
            for (int index = 0; index < specs.size() && !isPublished; index++) {
                forwarders.add(new PortForwarder(addresses.get(index), lab.hosts().split(",")[index]));
                forwarders.get(index).open();
            }
        } catch (IOException | RuntimeException e) {
            close();
            throw e;
        }
    }

    @Override
    public Lab lab() {
        return lab;
    }

    @Override
    public void start(List<Integer> indexes) throws IOException {
        for (int index : indexes) {
            // Tests delete the directory of a stopped server to simulate the loss of its data.
            prepareData(index);
        }
        run("start", indexes);
        lab.setRunning(true);
        for (int index : forwarders.isEmpty() ? List.<Integer>of() : indexes) {
            forwarders.get(index).open();
        }
    }

    @Override
    public void stop(List<Integer> indexes, boolean isKill) throws IOException {
        for (int index : forwarders.isEmpty() ? List.<Integer>of() : indexes) {
            forwarders.get(index).close();
        }
        if (indexes.size() == specs.size()) {
            lab.setRunning(false);
        }
        run(isKill ? "kill" : "stop", indexes);
    }

    @Override
    public void close() throws IOException {
        for (PortForwarder forwarder : forwarders) {
            forwarder.close();
        }
        if (lab != null) {
            lab.close();
        }
        Servers.deleteTree(home);
    }

    private void run(String command, List<Integer> indexes) {
        List<String> words = new ArrayList<>(List.of(command));
        indexes.forEach(index -> words.add(name(index)));
        lab.runDespiteInterrupt(words.toArray(String[]::new));
    }

    private static String name(int index) {
        return "n" + (index + 1);
    }

    /** Creates a server's data directory with its id in the lab, and returns the directory. */
    private Path prepareData(int index) throws IOException {
        Path data = specs.get(index).getDataDirectory().toPath().toAbsolutePath();
        Path ofRelease040 = data.resolve("n1/data");
        data = Files.isDirectory(ofRelease040) ? ofRelease040 : data;
        if (!Files.isDirectory(data)) {
            Files.createDirectories(data);
        }
        if (!Files.exists(data.resolve("myid"))) {
            Files.writeString(data.resolve("myid"), (index + 1) + "\n");
        }
        return data;
    }

    private static InetSocketAddress address(InstanceSpec spec) throws IOException {
        Object host = spec.getCustomProperties().getOrDefault("clientPortAddress", spec.getHostname());
        return new InetSocketAddress(InetAddress.getByName(String.valueOf(host)), spec.getPort());
    }

    /** Returns the options of {@code zklab up} that do not concern ports or directories. */
    private static List<String> options(List<InstanceSpec> specs) {
        Map<String, String> settings = settings(specs.get(0), specs.size());
        for (InstanceSpec other : specs) {
            if (!settings(other, specs.size()).equals(settings)) {
                throw new IllegalArgumentException(
                        "the servers of a lab share their settings, but those of " + other + " and "
                                + specs.get(0) + " differ");
            }
        }
        List<String> options = new ArrayList<>(List.of("--nodes=" + specs.size()));
        options.add("--tick=" + settings.remove("tickTime") + "ms");
        settings.forEach((key, value) -> options.add("--set=" + assignment(key, value)));
        String flags =
                new TreeSet<>(System.getProperties().stringPropertyNames()).stream()
                        .filter(name -> name.matches(SERVER_PROPERTIES))
                        .map(name -> assignment(name, System.getProperty(name, "")))
                        .map(flag -> "'-D" + flag.replace("'", "'\"'\"'") + "'")
                        .collect(Collectors.joining(" "));
        if (!flags.isEmpty()) {
            // Unlike JVMFLAGS, this variable may contain quotes.
            options.add("--env=JAVA_TOOL_OPTIONS=" + flags);
        }
        return options;
    }

    /** Returns KEY=VALUE for a server, whose working directory is not that of this JVM. */
    private static String assignment(String key, String value) {
        File file = new File(value);
        return key + "=" + (key.matches(FILE_KEYS) && file.isFile() ? file.getAbsolutePath() : value);
    }

    private static Map<String, String> settings(InstanceSpec spec, int size) {
        Map<String, String> settings = new TreeMap<>();
        String tick = "" + (spec.getTickTime() > 0 ? spec.getTickTime() : DEFAULT_TICK_MS);
        settings.put("tickTime", tick);
        settings.put("minSessionTimeout", tick);
        // Curator's default is 60, which a sweep exceeds if each run leaves a client open.
        settings.put("maxClientCnxns", "" + Math.max(spec.getMaxClientCnxns(), 0));
        if (Boolean.getBoolean("readonlymode.enabled")) {
            settings.put("localSessionsEnabled", "true");
            settings.put("localSessionsUpgradingEnabled", "true");
        }
        spec.getCustomProperties().forEach((key, value) -> settings.put(key, String.valueOf(value)));
        // The lab has its own addresses, and several servers are never standalone.
        settings.remove("clientPortAddress");
        settings.remove("quorumListenOnAllIPs");
        if (size > 1 || "true".equals(settings.get("standaloneEnabled"))) {
            settings.remove("standaloneEnabled");
        }
        return settings;
    }
}
