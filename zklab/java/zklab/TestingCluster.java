package zklab;

import java.io.Closeable;
import java.io.IOException;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;

/** A lab of several nodes, in place of Curator's class of this name. */
public class TestingCluster implements Closeable {
    private final List<InstanceSpec> instances = new ArrayList<>();
    private volatile Lab lab;

    /** Chooses the ports of this many servers. {@link #start} starts them. */
    public TestingCluster(int size) {
        if (size < 1) {
            throw new IllegalArgumentException("a cluster needs at least 1 server, not " + size);
        }
        int firstPort = InstanceSpec.findFreePorts(size);
        for (int index = 0; index < size; index++) {
            instances.add(new InstanceSpec(null, firstPort + index, -1, -1, true, index + 1));
        }
    }

    /** Returns the cluster's lab, which injects faults. */
    public Lab lab() {
        if (lab == null) {
            throw new IllegalStateException("the cluster has not been started");
        }
        return lab;
    }

    public Collection<InstanceSpec> getInstances() {
        return new ArrayList<>(instances);
    }

    public String getConnectString() {
        return instances.stream().map(InstanceSpec::getConnectString).collect(Collectors.joining(","));
    }

    /** Starts the servers that are not running. */
    public synchronized void start() throws Exception {
        if (lab == null) {
            lab = new Lab("--nodes=" + instances.size(), "--publish=" + instances.get(0).getPort());
        } else {
            lab.startServers();
        }
    }

    /** Stops the servers, and keeps their data. */
    public synchronized void stop() throws IOException {
        if (lab != null) {
            lab.stopServers();
        }
    }

    /** Tears the lab down. */
    @Override
    public synchronized void close() throws IOException {
        if (lab != null) {
            lab.close();
            lab = null;
        }
    }

    /** Kills a server. Returns false if the server does not belong to this cluster. */
    public boolean killServer(InstanceSpec instance) throws Exception {
        return runOn(instance, "kill");
    }

    /** Starts a server again. Returns false if the server does not belong to this cluster. */
    public boolean restartServer(InstanceSpec instance) throws Exception {
        return runOn(instance, "restart");
    }

    /**
     * Returns the server that a client is connected to, or null. The client must be a {@code
     * ZooKeeper}; this library does not depend on that class.
     */
    public InstanceSpec findConnectionInstance(Object client) throws Exception {
        long session = (Long) client.getClass().getMethod("getSessionId").invoke(client);
        String regex = String.format("\"id\":\"0x%x\"[^}]*?\"server\":\"n(\\d+)\"", session);
        Matcher server = Pattern.compile(regex).matcher(lab().run("sessions"));
        return server.find() ? instances.get(Integer.parseInt(server.group(1)) - 1) : null;
    }

    /** Returns the lab, or null if the cluster has none. */
    Lab currentLab() {
        return lab;
    }

    private boolean runOn(InstanceSpec instance, String command) {
        if (instances.contains(instance)) {
            lab().run(command, "n" + instance.getServerId());
        }
        return instances.contains(instance);
    }
}
