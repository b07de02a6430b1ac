package zklab;

import java.io.Closeable;
import java.io.File;
import java.io.IOException;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/**
 * A lab of one node, in place of Curator's class of this name. The server is a separate process, so
 * the system properties of this JVM do not configure it.
 */
public class TestingServer implements Closeable {
    /** The stopped servers by port. Their labs keep the ports until other servers need them. */
    private static final Map<Integer, TestingServer> STOPPED = new ConcurrentHashMap<>();

    private final InstanceSpec spec;
    private volatile Lab lab;
    private boolean isClosed;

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
        if (start) {
            startLab();
        }
    }

    /** Returns the server's lab, which injects faults. */
    public Lab lab() {
        if (lab == null) {
            throw new IllegalStateException("the server has not been started");
        }
        return lab;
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

    /** Starts the server unless it is running. */
    public void start() throws Exception {
        startLab();
    }

    /** Stops the server, and keeps its data and its sessions. */
    public synchronized void stop() throws IOException {
        if (lab != null) {
            lab.stopServers();
            STOPPED.put(getPort(), this);
        }
    }

    /** Starts the server again, whether or not it is running. */
    public synchronized void restart() throws Exception {
        stop();
        startLab();
    }

    /** Tears the lab down, and deletes the data unless the {@link InstanceSpec} keeps it. */
    @Override
    public synchronized void close() throws IOException {
        isClosed = true;
        closeLab();
        spec.deleteDataIfRequested();
    }

    /** Returns the lab, or null if the server has none. */
    Lab currentLab() {
        return lab;
    }

    private synchronized void startLab() {
        if (isClosed) {
            throw new IllegalStateException("the server is closed; use stop() to restart it later");
        }
        TestingServer previous = STOPPED.remove(getPort());
        if (previous != null && previous != this) {
            previous.closeLab();
        }
        if (lab == null) {
            lab = new Lab(spec.standaloneOptions());
        } else {
            lab.startServers();
        }
    }

    private synchronized void closeLab() {
        STOPPED.remove(getPort(), this);
        if (lab != null) {
            lab.close();
            lab = null;
        }
    }
}
