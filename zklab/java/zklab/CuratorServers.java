package zklab;

import java.io.Closeable;
import java.io.File;
import java.io.IOException;
import java.lang.reflect.InvocationTargetException;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Collectors;

/**
 * Curator's own servers, for a platform on which zklab cannot run. They are called by reflection,
 * so that this library does not depend on curator-test.
 */
final class CuratorServers implements Servers.Backend {
    private static final String PACKAGE = "org.apache.curator.test.";
    private static final AtomicBoolean HAS_PRINTED_NOTICE = new AtomicBoolean();

    private final Closeable cluster;
    private final List<?> servers;
    private final Set<Integer> stopped = new HashSet<>();
    private final Lab lab;

    /** Starts all servers. */
    CuratorServers(List<InstanceSpec> specs) throws Exception {
        List<Object> converted = new ArrayList<>();
        for (InstanceSpec spec : specs) {
            converted.add(convert(spec));
        }
        if (!HAS_PRINTED_NOTICE.getAndSet(true)) {
            System.err.println(Programs.unsupportedPlatform() + "; using Curator's test server instead");
        }
        cluster = (Closeable) load("TestingCluster").getConstructor(Collection.class).newInstance(converted);
        servers = (List<?>) call(cluster, "getServers");
        try {
            call(cluster, "start");
        } catch (Exception e) {
            cluster.close();
            throw e;
        }
        lab = new Lab(specs.stream().map(InstanceSpec::getConnectString).collect(Collectors.joining(",")), cluster);
    }

    @Override
    public Lab lab() {
        return lab;
    }

    @Override
    public void start(List<Integer> indexes) throws Exception {
        for (int index : indexes) {
            if (stopped.remove(index)) {
                call(servers.get(index), "restart");
            }
        }
    }

    @Override
    public void stop(List<Integer> indexes, boolean isKill) throws IOException {
        for (int index : indexes) {
            try {
                if (stopped.add(index)) {
                    call(servers.get(index), isKill ? "kill" : "stop");
                }
            } catch (Exception e) {
                throw new IOException("failed to stop Curator's server", e);
            }
        }
    }

    @Override
    public void close() throws IOException {
        cluster.close();
    }

    private static Object convert(InstanceSpec spec) throws ReflectiveOperationException {
        Map<String, Object> settings = new HashMap<>();
        spec.getCustomProperties().forEach((key, value) -> settings.put(key, String.valueOf(value)));
        return load("InstanceSpec")
                .getConstructor(
                        File.class, int.class, int.class, int.class, boolean.class, int.class, int.class, int.class,
                        Map.class, String.class)
                .newInstance(
                        spec.getDataDirectory(), spec.getPort(), spec.getElectionPort(), spec.getQuorumPort(), false,
                        spec.getServerId(), spec.getTickTime(), spec.getMaxClientCnxns(), settings,
                        spec.getHostname());
    }

    private static Class<?> load(String name) {
        try {
            return Class.forName(PACKAGE + name);
        } catch (ClassNotFoundException e) {
            throw new IllegalStateException(
                    Programs.unsupportedPlatform()
                            + "; add the test dependency org.apache.curator:curator-test to run without faults");
        }
    }

    private static Object call(Object target, String method) throws Exception {
        try {
            return target.getClass().getMethod(method).invoke(target);
        } catch (InvocationTargetException e) {
            throw e.getCause() instanceof Exception ? (Exception) e.getCause() : e;
        }
    }
}
