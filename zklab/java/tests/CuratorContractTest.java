import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.File;
import java.net.ConnectException;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import javax.security.auth.login.Configuration;
import org.apache.curator.framework.CuratorFramework;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.Watcher.Event.KeeperState;
import org.apache.zookeeper.ZooKeeper;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import zklab.InstanceSpec;
import zklab.TestingCluster;
import zklab.TestingServer;
import zklab.TestingZooKeeperServer;

/**
 * What the stand-ins and Curator's classes have in common. `scripts/examples junit` runs this class
 * twice, the second time with the imports of Curator's classes.
 */
class CuratorContractTest {
    private static final String WHITELIST = "zookeeper.4lw.commands.whitelist";

    /** Newer releases of Curator do this themselves. */
    @BeforeAll
    static void allowFourLetterWords() {
        System.setProperty(WHITELIST, "*");
    }

    @AfterAll
    static void clearProperty() {
        System.clearProperty(WHITELIST);
    }

    @Test
    void specHasItsArgumentsOrTheDefaults(@TempDir File dir) {
        Map<String, Object> settings = Map.of("snapCount", "7");
        InstanceSpec spec = new InstanceSpec(dir, 1, 2, 3, false, 4, 5, 6, settings, "localhost");
        assertEquals(List.of(dir, 1, 2, 3, false, 4, 5, 6, settings, "localhost"), values(spec));
        assertEquals("localhost:1", spec.getConnectString());
        String host = "127.0.0.1";
        assertEquals(
                List.of(dir, 1, 2, 3, true, 4, 5, 6, settings, host),
                values(new InstanceSpec(dir, 1, 2, 3, true, 4, 5, 6, settings)));
        assertEquals(
                List.of(dir, 1, 2, 3, true, 0, -1, 0, Map.of(), host),
                values(new InstanceSpec(dir, 1, 2, 3, true, 0, 0, 0)));
        assertEquals(
                List.of(dir, 1, 2, 3, true, 4, -1, -1, Map.of(), host), values(new InstanceSpec(dir, 1, 2, 3, true, 4)));

        InstanceSpec same = new InstanceSpec(dir, 1, -1, -1, true, -1, -1, -1, null, "localhost");
        assertEquals(Set.of(spec), Set.of(same));
        assertNotEquals(spec, new InstanceSpec(dir, 1, 2, 3, false, 4));

        InstanceSpec.reset();
        InstanceSpec first = InstanceSpec.newInstanceSpec();
        assertEquals(List.of(1, 2), List.of(first.getServerId(), InstanceSpec.newInstanceSpec().getServerId()));
        assertTrue(first.getPort() > 0 && first.getElectionPort() > 0 && first.getQuorumPort() > 0);
        assertTrue(first.deleteDataDirectoryOnClose() && first.getDataDirectory().isDirectory());
    }

    @Test
    void constructorsStartTheServerUnlessToldNotTo(@TempDir File dir) throws Exception {
        int port = InstanceSpec.getRandomPort();
        assertLifeCycle(new TestingServer(), true);
        assertLifeCycle(new TestingServer(true), true);
        assertEquals(port, assertLifeCycle(new TestingServer(port), true).getPort());
        assertEquals(port, assertLifeCycle(new TestingServer(port, false), false).getPort());
        for (boolean start : new boolean[] {true, false}) {
            File data = Files.createDirectory(dir.toPath().resolve("data")).toFile();
            TestingServer server = start ? new TestingServer(port, data) : new TestingServer(port, data, false);
            assertEquals(data, assertLifeCycle(server, start).getTempDirectory());
        }
        new TestingServer(port, dir, false).close();
        assertTrue(dir.exists());
    }

    @Test
    void serverKeepsItsPortDataAndSessionsUntilItIsClosed() throws Exception {
        try (TestingServer server = new TestingServer();
                CuratorFramework client = SharedLabTest.connect(server.getConnectString())) {
            client.create().withMode(CreateMode.EPHEMERAL).forPath("/member");
            server.stop();
            assertFalse(isListening(server.getPort()));
            server.restart();
            server.restart();
            assertNotNull(client.checkExists().forPath("/member"));
            server.stop();
            try (TestingServer next = new TestingServer(server.getPort(), server.getTempDirectory())) {
                assertEquals(server.getConnectString(), next.getConnectString());
                assertNotNull(client.checkExists().forPath("/member"));
            }
        }
    }

    @Test
    void dataIsInTheDirectoryOfTheSpec(@TempDir File dir) throws Exception {
        InstanceSpec spec = new InstanceSpec(dir, -1, -1, -1, false, -1);
        try (TestingServer server = new TestingServer(spec, true);
                CuratorFramework client = SharedLabTest.connect(server.getConnectString())) {
            client.create().forPath("/kept");
        }
        try (TestingServer server = new TestingServer(spec, true)) {
            assertTrue(exists(server.getConnectString(), "/kept"));
            server.stop();
            try (var files = Files.walk(dir.toPath().resolve("version-2"))) {
                files.sorted(Comparator.reverseOrder()).map(Path::toFile).forEach(File::delete);
            }
            server.restart();
            assertFalse(exists(server.getConnectString(), "/kept"));
        }
    }

    @Test
    void sessionsLastFromOneToTwentyTicks() throws Exception {
        try (TestingServer server = new TestingServer()) {
            assertEquals(List.of(1000, 20_000), List.of(granted(server, 900), granted(server, 90_000)));
        }
        Map<String, Object> settings = Map.of("maxSessionTimeout", "7000", "clientPortAddress", "127.0.0.1");
        InstanceSpec spec = new InstanceSpec(null, -1, -1, -1, true, -1, 1500, 9, settings, "localhost");
        try (TestingServer server = new TestingServer(spec, true)) {
            assertEquals("localhost:" + spec.getPort(), server.getConnectString());
            assertEquals(List.of(1500, 7000), List.of(granted(server, 900), granted(server, 90_000)));
            assertTrue(fourLetterWord(server.getPort(), "conf").contains("maxClientCnxns=9\n"));
        }
    }

    @Test
    void systemPropertiesConfigureTheServer() throws Exception {
        Map<String, String> properties =
                Map.of("zookeeper.extendedTypesEnabled", "true", "zookeeper.of.the.test", "it's \"any\" text");
        properties.forEach(System::setProperty);
        InstanceSpec spec = new InstanceSpec(null, -1, -1, -1, true, -1, -1, -1, null, "127.0.0.2");
        try (TestingServer server = new TestingServer(spec, true);
                CuratorFramework client = SharedLabTest.connect(server.getConnectString())) {
            client.create().withTtl(60_000).withMode(CreateMode.PERSISTENT_WITH_TTL).forPath("/ttl");
        } finally {
            properties.keySet().forEach(System::clearProperty);
        }
    }

    @Test
    void pathsAreRelativeToTheWorkingDirectory(@TempDir Path dir) throws Exception {
        Path jaas = Files.writeString(
                dir.resolve("jaas.conf"),
                "Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_a=\"b\"; };");
        Path here = Path.of("").toAbsolutePath();
        // The first two parts make the path invalid in any other directory.
        System.setProperty("java.security.auth.login.config", "../" + here.getFileName() + "/" + here.relativize(jaas));
        Configuration.setConfiguration(null);
        try (TestingServer server = new TestingServer()) {
            assertEquals("imok", fourLetterWord(server.getPort(), "ruok"));
        } finally {
            System.clearProperty("java.security.auth.login.config");
            Configuration.setConfiguration(null);
        }
    }

    @Test
    void clientLeavesTheKilledServerOfACluster() throws Exception {
        try (TestingCluster cluster = new TestingCluster(3);
                CuratorFramework client = SharedLabTest.connect(cluster.getConnectString())) {
            assertEquals(
                    List.of(1, 2, 3),
                    cluster.getInstances().stream().map(InstanceSpec::getServerId).collect(Collectors.toList()));
            cluster.start();
            client.create().forPath("/a");
            ZooKeeper handle = client.getZookeeperClient().getZooKeeper();
            InstanceSpec first = cluster.findConnectionInstance(handle);
            assertTrue(cluster.killServer(first));
            client.setData().forPath("/a");
            InstanceSpec second = cluster.findConnectionInstance(handle);
            assertNotEquals(first, second);
            assertTrue(cluster.restartServer(first));
            assertTrue(cluster.killServer(second));
            client.setData().forPath("/a");
            assertFalse(cluster.killServer(InstanceSpec.newInstanceSpec()));
            assertFalse(cluster.restartServer(InstanceSpec.newInstanceSpec()));
        }
    }

    @Test
    void clusterRunsTheGivenSpecs() throws Exception {
        List<InstanceSpec> specs = new ArrayList<>();
        for (int index = 0; index < 3; index++) {
            specs.add(InstanceSpec.newInstanceSpec());
        }
        assertEquals(specs, new TestingCluster(specs.toArray(InstanceSpec[]::new)).getInstances());
        try (TestingCluster cluster = new TestingCluster(specs);
                CuratorFramework client = SharedLabTest.connect(cluster.getConnectString())) {
            cluster.start();
            client.create().forPath("/a");
            List<TestingZooKeeperServer> servers = cluster.getServers();
            TestingZooKeeperServer last = servers.get(2);
            assertEquals(specs.get(2), last.getInstanceSpec());
            assertEquals(specs, last.getInstanceSpecs());
            last.start();
            assertTrue(isListening(specs.get(2).getPort()));
            last.kill();
            assertFalse(isListening(specs.get(2).getPort()));
            cluster.stop();
            assertTrue(specs.stream().noneMatch(spec -> isListening(spec.getPort())));
            for (TestingZooKeeperServer server : servers) {
                server.restart();
            }
            last.stop();
            last.close();
            assertFalse(isListening(specs.get(2).getPort()));
            assertTrue(exists(specs.get(0).getConnectString(), "/a"));
        }
        assertTrue(specs.stream().noneMatch(spec -> spec.getDataDirectory().exists()));
    }

    /** Starts and closes a new server, and returns it. */
    private static TestingServer assertLifeCycle(TestingServer server, boolean isStarted) throws Exception {
        try (server) {
            assertEquals(isStarted, isListening(server.getPort()));
            server.start();
            assertEquals("127.0.0.1:" + server.getPort(), server.getConnectString());
            assertEquals("imok", fourLetterWord(server.getPort(), "ruok"));
        }
        server.close();
        server.stop();
        server.start();
        assertFalse(isListening(server.getPort()) || server.getTempDirectory().exists());
        assertThrows(IllegalStateException.class, server::restart);
        return server;
    }

    private static List<Object> values(InstanceSpec spec) {
        return List.of(
                spec.getDataDirectory(), spec.getPort(), spec.getElectionPort(), spec.getQuorumPort(),
                spec.deleteDataDirectoryOnClose(), spec.getServerId(), spec.getTickTime(), spec.getMaxClientCnxns(),
                spec.getCustomProperties(), spec.getHostname());
    }

    private static boolean exists(String hosts, String path) throws Exception {
        try (CuratorFramework client = SharedLabTest.connect(hosts)) {
            return client.checkExists().forPath(path) != null;
        }
    }

    private static int granted(TestingServer server, int timeoutMs) throws Exception {
        CountDownLatch connected = new CountDownLatch(1);
        try (ZooKeeper client =
                new ZooKeeper(
                        "127.0.0.1:" + server.getPort(),
                        timeoutMs,
                        event -> {
                            if (event.getState() == KeeperState.SyncConnected) {
                                connected.countDown();
                            }
                        })) {
            assertTrue(connected.await(60, TimeUnit.SECONDS));
            return client.getSessionTimeout();
        }
    }

    static String fourLetterWord(int port, String word) throws Exception {
        try (Socket socket = new Socket("127.0.0.1", port)) {
            socket.getOutputStream().write(word.getBytes());
            return new String(socket.getInputStream().readAllBytes());
        }
    }

    private static boolean isListening(int port) {
        try (Socket socket = new Socket("127.0.0.1", port)) {
            return true;
        } catch (ConnectException e) {
            return false;
        } catch (Exception e) {
            throw new AssertionError(e);
        }
    }
}
