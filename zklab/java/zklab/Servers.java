package zklab;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/**
 * The servers of a {@link TestingServer} or a {@link TestingCluster}, and their life cycle. They run
 * in a lab, or in Curator's classes where zklab cannot run.
 */
final class Servers {
    /** The servers by port. Stopped ones keep their ports until others need them. */
    private static final Map<Integer, Servers> BY_PORT = new ConcurrentHashMap<>();
    /** The servers that are all stopped but keep their lab for a restart, oldest first. */
    private static final Queue<Servers> STOPPED = new ConcurrentLinkedQueue<>();
    /** Limit on such labs, because many suites never close a server that they have stopped. */
    private static final int STOPPED_MAX = 8;

    final List<InstanceSpec> specs;
    private final boolean[] isRunning;
    private volatile Backend backend;
    private boolean hasStarted;
    private boolean isClosed;

    /** Running servers. Each method takes indexes into the list of specs. */
    interface Backend {
        Lab lab();

        /** Starts these servers unless they are running. */
        void start(List<Integer> indexes) throws Exception;

        void stop(List<Integer> indexes, boolean isKill) throws IOException;

        /** Stops all servers and frees their ports, but keeps their data. */
        void close() throws IOException;
    }

    Servers(List<InstanceSpec> specs) {
        if (specs.isEmpty()) {
            throw new IllegalArgumentException("a cluster needs at least 1 server");
        }
        this.specs = List.copyOf(specs);
        isRunning = new boolean[specs.size()];
    }

    List<Integer> all() {
        return IntStream.range(0, specs.size()).boxed().collect(Collectors.toList());
    }

    Lab lab() {
        Lab lab = currentLab();
        if (lab == null) {
            throw new IllegalStateException("the server has not been started");
        }
        return lab;
    }

    /** Returns the lab, or null if there is none. */
    Lab currentLab() {
        Backend current = backend;
        return current == null ? null : current.lab();
    }

    synchronized void start(List<Integer> indexes) throws Exception {
        if (isClosed) {
            return;
        }
        for (InstanceSpec spec : specs) {
            Servers previous = BY_PORT.get(spec.getPort());
            if (previous != null && previous != this) {
                previous.releaseIfStopped();
            }
        }
        if (backend == null) {
            backend = Programs.canRun() ? new LabServers(specs) : new CuratorServers(specs);
            hasStarted = true;
            specs.forEach(spec -> BY_PORT.put(spec.getPort(), this));
            // A new backend runs all servers.
            List<Integer> others = all();
            others.removeAll(indexes);
            stopBackend(others, false);
        } else {
            backend.start(indexes);
        }
        indexes.forEach(index -> isRunning[index] = true);
        STOPPED.remove(this);
    }

    void stop(List<Integer> indexes, boolean isKill) throws IOException {
        stopBackend(indexes, isKill);
        // Holding this object's lock here could deadlock with a parallel test.
        Servers oldest = STOPPED.size() > STOPPED_MAX ? STOPPED.poll() : null;
        if (oldest != null) {
            oldest.releaseIfStopped();
        }
    }

    private synchronized void stopBackend(List<Integer> indexes, boolean isKill) throws IOException {
        if (backend != null && !indexes.isEmpty()) {
            backend.stop(indexes, isKill);
            indexes.forEach(index -> isRunning[index] = false);
            if (isStopped() && !STOPPED.contains(this)) {
                STOPPED.add(this);
            }
        }
    }

    synchronized void restart(List<Integer> indexes) throws Exception {
        if (isClosed) {
            throw new IllegalStateException("the server is closed; use stop() to restart it later");
        }
        stopBackend(indexes, false);
        start(indexes);
    }

    /** Stops the servers for good, and deletes their data unless their specs keep it. */
    synchronized void close() throws IOException {
        // Curator does not touch the directory of a server that has never run.
        if (isClosed || !hasStarted) {
            return;
        }
        isClosed = true;
        release();
        for (InstanceSpec spec : specs) {
            if (spec.deleteDataDirectoryOnClose()) {
                deleteTree(spec.getDataDirectory().toPath());
            }
        }
    }

    /** Deletes a directory, if it exists, without following links. */
    static void deleteTree(Path directory) throws IOException {
        if (!Files.exists(directory)) {
            return;
        }
        try (Stream<Path> files = Files.walk(directory)) {
            for (Path file : files.sorted(Comparator.reverseOrder()).toArray(Path[]::new)) {
                Files.delete(file);
            }
        }
    }

    private synchronized void releaseIfStopped() throws IOException {
        if (isStopped()) {
            release();
        }
    }

    private boolean isStopped() {
        return all().stream().noneMatch(index -> isRunning[index]);
    }

    private void release() throws IOException {
        STOPPED.remove(this);
        specs.forEach(spec -> BY_PORT.remove(spec.getPort(), this));
        Backend released = backend;
        backend = null;
        if (released != null) {
            released.close();
        }
    }
}
