package zklab;

import java.io.Closeable;
import java.io.IOException;
import java.lang.reflect.Method;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.stream.Collectors;

/**
 * A lab of several nodes, in place of Curator's class of this name. The nodes are n1, n2 and so on,
 * in the order of {@link #getInstances}.
 */
public class TestingCluster implements Closeable {
    private final Servers servers;

    /** Chooses the ports of this many servers. {@link #start} starts them. */
    public TestingCluster(int size) {
        this(newSpecs(size));
    }

    public TestingCluster(InstanceSpec... specs) {
        this(List.of(specs));
    }

    public TestingCluster(Collection<InstanceSpec> specs) {
        servers = new Servers(new ArrayList<>(specs));
    }

    /** Returns the cluster's lab, which injects faults. */
    public Lab lab() {
        return servers.lab();
    }

    public Collection<InstanceSpec> getInstances() {
        return new ArrayList<>(servers.specs);
    }

    public List<TestingZooKeeperServer> getServers() {
        return servers.all().stream()
                .map(index -> new TestingZooKeeperServer(servers, index))
                .collect(Collectors.toList());
    }

    public String getConnectString() {
        return servers.specs.stream().map(InstanceSpec::getConnectString).collect(Collectors.joining(","));
    }

    /** Starts the servers that are not running. */
    public void start() throws Exception {
        servers.start(servers.all());
    }

    /** Stops the servers, and keeps their data. */
    public void stop() throws IOException {
        servers.stop(servers.all(), false);
    }

    /** Tears the lab down, and deletes the data unless the {@link InstanceSpec}s keep it. */
    @Override
    public void close() throws IOException {
        servers.close();
    }

    /** Kills a server. Returns false if the server does not belong to this cluster. */
    public boolean killServer(InstanceSpec instance) throws Exception {
        int index = servers.specs.indexOf(instance);
        if (index >= 0) {
            servers.stop(List.of(index), true);
        }
        return index >= 0;
    }

    /** Starts a server again. Returns false if the server does not belong to this cluster. */
    public boolean restartServer(InstanceSpec instance) throws Exception {
        int index = servers.specs.indexOf(instance);
        if (index >= 0) {
            servers.restart(List.of(index));
        }
        return index >= 0;
    }

    /**
     * Returns the server that a client is connected to, or null. The client must be a {@code
     * ZooKeeper}; this library does not depend on that class.
     */
    public InstanceSpec findConnectionInstance(Object client) throws Exception {
        Class<?> type = Class.forName("org.apache.zookeeper.ZooKeeper", false, client.getClass().getClassLoader());
        Method method = type.getDeclaredMethod("testableRemoteSocketAddress");
        method.setAccessible(true);
        InetSocketAddress address = (InetSocketAddress) method.invoke(client);
        Lab lab = currentLab();
        if (address == null || lab == null) {
            return null;
        }
        // Curator's later sessions use the lab's addresses, which it reads in /zookeeper/config.
        int node = List.of(lab.hosts().split(",")).indexOf(address.getAddress().getHostAddress() + ":" + address.getPort());
        if (node >= 0) {
            return servers.specs.get(node);
        }
        return servers.specs.stream()
                .filter(spec -> spec.getPort() == address.getPort())
                .findFirst()
                .orElse(null);
    }

    /** Returns the lab, or null if the cluster has none. */
    Lab currentLab() {
        return servers.currentLab();
    }

    private static List<InstanceSpec> newSpecs(int size) {
        if (size < 1) {
            throw new IllegalArgumentException("a cluster needs at least 1 server, not " + size);
        }
        List<InstanceSpec> specs = new ArrayList<>();
        int firstPort = InstanceSpec.findFreePorts(size);
        for (int index = 0; index < size; index++) {
            specs.add(new InstanceSpec(null, firstPort + index, -1, -1, true, index + 1));
        }
        return specs;
    }
}
