package zklab;

import java.io.Closeable;
import java.io.File;
import java.io.IOException;
import java.util.List;

/**
 * A lab of one node, in place of Curator's class of this name. The server gets ZooKeeper's system
 * properties as they are at its first start.
 */
public class TestingServer implements Closeable {
    private final InstanceSpec spec;
    private final Servers servers;

    /** Starts a server on a free port. */
    public TestingServer() throws Exception {
        this(true);
    }

    public TestingServer(boolean start) throws Exception {
        this(-1, start);
    }

    public TestingServer(int port) throws Exception {
        this(port, true);
    }

    public TestingServer(int port, boolean start) throws Exception {
        this(port, null, start);
    }

    public TestingServer(int port, File tempDirectory) throws Exception {
        this(port, tempDirectory, true);
    }

    /** Creates a server that deletes {@code tempDirectory} when it is closed. */
    public TestingServer(int port, File tempDirectory, boolean start) throws Exception {
        this(new InstanceSpec(tempDirectory, port, -1, -1, true, -1), start);
    }

    public TestingServer(InstanceSpec spec, boolean start) throws Exception {
        this.spec = spec;
        servers = new Servers(List.of(spec));
        if (start) {
            servers.start(servers.all());
        }
    }

    /** Returns the server's lab, which injects faults. */
    public Lab lab() {
        return servers.lab();
    }

    public String getConnectString() {
        return spec.getConnectString();
    }

    public int getPort() {
        return spec.getPort();
    }

    public File getTempDirectory() {
        return spec.getDataDirectory();
    }

    /** Starts the server unless it is running or closed. */
    public void start() throws Exception {
        servers.start(servers.all());
    }

    /** Stops the server, and keeps its data and its sessions. */
    public void stop() throws IOException {
        servers.stop(servers.all(), false);
    }

    /** Starts the server again, whether or not it is running. */
    public void restart() throws Exception {
        servers.restart(servers.all());
    }

    /** Tears the lab down, and deletes the data unless the {@link InstanceSpec} keeps it. */
    @Override
    public void close() throws IOException {
        servers.close();
    }

    /** Returns the lab, or null if the server has none. */
    Lab currentLab() {
        return servers.currentLab();
    }
}
