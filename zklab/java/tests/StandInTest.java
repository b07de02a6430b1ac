import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.File;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import java.util.zip.ZipEntry;
import java.util.zip.ZipOutputStream;
import org.apache.curator.framework.CuratorFramework;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import zklab.InstanceSpec;
import zklab.Lab;
import zklab.TestingCluster;
import zklab.TestingServer;

/** Tests of what the stand-ins do beyond {@link CuratorContractTest}. `scripts/examples junit` runs them. */
class StandInTest {
    @Test
    void stoppedServerStartsAgainAndSettingsNeedNotBeStrings() throws Exception {
        InstanceSpec spec = new InstanceSpec(null, -1, -1, -1, true, -1, 100, -1, Map.of("maxSessionTimeout", 7000));
        try (TestingServer server = new TestingServer(spec, true)) {
            server.stop();
            server.start();
            try (CuratorFramework client = SharedLabTest.connect(server.getConnectString())) {
                client.checkExists().forPath("/");
                assertEquals(7000, client.getZookeeperClient().getZooKeeper().getSessionTimeout());
            }
        }
    }

    /** Curator's server ends the JVM instead. */
    @Test
    void takenPortFails() throws Exception {
        try (ServerSocket taken = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
            assertThrows(Exception.class, () -> new TestingServer(taken.getLocalPort()));
        }
    }

    @Test
    void dataOfAnEarlierReleaseIsServed(@TempDir File dir) throws Exception {
        try (Lab lab = new Lab("--nodes=1", "--data=" + dir)) {
            lab.run("cli", "create", "/kept");
        }
        try (TestingServer server = new TestingServer(new InstanceSpec(dir, -1, -1, -1, false, -1), true);
                CuratorFramework client = SharedLabTest.connect(server.getConnectString())) {
            assertNotNull(client.checkExists().forPath("/kept"));
        }
    }

    /** A sweep multiplies the clients that a test leaves open. */
    @Test
    void connectionsAreUnlimitedByDefault() throws Exception {
        try (TestingServer server = new TestingServer()) {
            assertTrue(CuratorContractTest.fourLetterWord(server.getPort(), "conf").contains("maxClientCnxns=0\n"));
        }
    }

    @Test
    void interruptedThreadStopsAndClosesTheServer() throws Exception {
        TestingServer server = new TestingServer();
        try (server) {
            Thread.currentThread().interrupt();
            // Waiting for a command that has already exited would not notice the interrupt.
            for (int i = 0; i < 10; i++) {
                server.stop();
            }
        } finally {
            assertTrue(Thread.interrupted());
        }
        assertFalse(server.getTempDirectory().exists());
    }

    @Test
    void clusterOfSpecsUsesTheAddressesOfItsLab() throws Exception {
        Map<String, Object> settings = Map.of("quorumListenOnAllIPs", "true");
        InstanceSpec[] specs =
                Stream.generate(() -> new InstanceSpec(null, -1, -1, -1, true, -1, -1, -1, settings))
                        .limit(3)
                        .toArray(InstanceSpec[]::new);
        try (TestingCluster cluster = new TestingCluster(specs)) {
            cluster.start();
            try (CuratorFramework client = SharedLabTest.connect(cluster.lab().hosts().split(",")[1])) {
                client.checkExists().forPath("/");
                assertEquals(specs[1], cluster.findConnectionInstance(client.getZookeeperClient().getZooKeeper()));
            }
        }
    }

    @Test
    void labsOfStoppedServersDoNotAccumulate() throws Exception {
        List<TestingServer> later = new ArrayList<>();
        try (TestingServer first = new TestingServer()) {
            Lab lab = first.lab();
            lab.run("cli", "create", "/kept");
            first.stop();
            for (int i = 0; i < 8; i++) {
                lab.run("env");
                later.add(new TestingServer());
                later.get(i).stop();
            }
            assertThrows(IllegalStateException.class, () -> lab.run("env"));
            first.restart();
            first.lab().run("cli", "get", "/kept");
        } finally {
            for (TestingServer server : later) {
                server.close();
            }
        }
    }

    @Test
    void serversOfAClusterCannotDifferInTheirSettings() {
        InstanceSpec fast = new InstanceSpec(null, -1, -1, -1, true, -1, 100, -1);
        assertThrows(IllegalArgumentException.class, new TestingCluster(InstanceSpec.newInstanceSpec(), fast)::start);
    }

    @Test
    void programsOfAJarAreUnpackedOnce(@TempDir Path dir) throws Exception {
        Path first = unpack(dir, "1", dir);
        Files.writeString(first, "truncated");
        assertEquals(first, unpack(dir, "1", dir));
        assertNotEquals(first, unpack(dir, "2", dir));
        // A regular file is no usable cache.
        assertFalse(Files.exists(unpack(dir, "1", first)));
    }

    /** Returns the program that a new JVM runs, given a jar whose programs print their own path. */
    private static Path unpack(Path dir, String version, Path cache) throws Exception {
        Path jar = dir.resolve("programs.jar");
        try (ZipOutputStream zip = new ZipOutputStream(Files.newOutputStream(jar))) {
            for (String name : List.of("zkd", "zklab")) {
                zip.putNextEntry(new ZipEntry("zklab/bin/Linux-" + System.getProperty("os.arch") + "/" + name));
                zip.write(("#!/bin/sh\necho '[\"relay\",['$0']]' " + version).getBytes());
            }
        }
        String classes = jar + ":" + System.getProperty("java.class.path");
        ProcessBuilder java = new ProcessBuilder("java", "-cp", classes, HostsPrinter.class.getName());
        java.environment().putAll(Map.of("ZKLAB", "", "XDG_CACHE_HOME", cache.toString()));
        Process process = java.redirectError(ProcessBuilder.Redirect.INHERIT).start();
        assertEquals(0, process.waitFor());
        return Path.of(new String(process.getInputStream().readAllBytes()));
    }

    static class HostsPrinter {
        public static void main(String[] args) {
            System.out.print(new Lab().hosts());
        }
    }
}
