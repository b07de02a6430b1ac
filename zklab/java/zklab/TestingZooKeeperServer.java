package zklab;

import java.io.Closeable;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.Collection;
import java.util.List;

/** One server of a {@link TestingCluster}, in place of Curator's class of this name. */
public class TestingZooKeeperServer implements Closeable {
    private final Servers servers;
    private final int index;

    TestingZooKeeperServer(Servers servers, int index) {
        this.servers = servers;
        this.index = index;
    }

    public InstanceSpec getInstanceSpec() {
        return servers.specs.get(index);
    }

    /** Returns the settings of all servers of the cluster. */
    public Collection<InstanceSpec> getInstanceSpecs() {
        return servers.specs;
    }

    /** Starts the server unless it is running. */
    public void start() throws Exception {
        servers.start(List.of(index));
    }

    /** Stops the server, and keeps its data. */
    public void stop() throws IOException {
        servers.stop(List.of(index), false);
    }

    /** Kills the server, and keeps its data. */
    public void kill() {
        try {
            servers.stop(List.of(index), true);
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    /** Starts the server again, whether or not it is running. */
    public void restart() throws Exception {
        servers.restart(List.of(index));
    }

    /** Stops the server. Its data is deleted with that of the cluster. */
    @Override
    public void close() throws IOException {
        stop();
    }
}
