import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNotSame;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.platform.engine.discovery.DiscoverySelectors.selectClass;

import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.retry.RetryNTimes;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.ZooDefs.Ids;
import org.apache.zookeeper.ZooKeeper;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.MethodOrderer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestMethodOrder;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;
import org.junit.platform.launcher.listeners.SummaryGeneratingListener;
import org.junit.platform.launcher.listeners.TestExecutionSummary;
import zklab.Lab;
import zklab.TestingServer;
import zklab.ZkLab;
import zklab.ZkLabSweep;

/** Tests of labs that a class shares or starts itself. `scripts/examples junit` runs them. */
class SharedLabTest {
    private static final String LOST_ORDER = "drop-response:create /order-* (sequential)";

    @Test
    void sweepFindsTheLabOfTheClass() throws Exception {
        assertFailures(NoField.class, "placed twice");
        try (Lab unrelated = new Lab("--nodes=1")) {
            assertFailures(Injected.class, "placed twice");
            assertFailures(StaticField.class, "placed twice");
            assertFailures(NoField.class, "but found 2");
        }
    }

    @Test
    void sweepThatCannotWorkFails() {
        assertFailures(Unsupported.class, "but found 0", "cannot be combined with @ParameterizedTest");
        assertFailures(NotRepeatable.class, "resets the shared lab's znodes, but not the test's objects");
        assertFailures(InConstructor.class, "would be shared by all tests");
    }

    @Test
    void eachCaseStartsFromTheSameData() {
        assertFailures(Leftovers.class, "the response to `create /jobs/job-*` (sequential) is lost");
    }

    @Test
    void clientsOfTheClassKeepWorking() {
        assertFailures(PlainClient.class);
        assertFailures(Namespace.class);
    }

    @Test
    void testsShareDataButNoFaults() {
        assertFailures(Sharing.class, "never fired");
    }

    static CuratorFramework connect(String hosts) {
        CuratorFramework client = CuratorFrameworkFactory.newClient(hosts, new RetryNTimes(50, 100));
        client.start();
        return client;
    }

    static TestExecutionSummary run(Class<?> tests) {
        var listener = new SummaryGeneratingListener();
        var request = LauncherDiscoveryRequestBuilder.request().selectors(selectClass(tests));
        LauncherFactory.create().execute(request.build(), listener);
        return listener.getSummary();
    }

    /** Runs a class, and expects one failure for each of these parts of a message. */
    private static void assertFailures(Class<?> tests, String... parts) {
        List<String> failures =
                run(tests).getFailures().stream()
                        .map(failure -> failure.getException().toString())
                        .collect(Collectors.toList());
        assertEquals(parts.length, failures.size(), failures::toString);
        for (String part : parts) {
            assertTrue(failures.toString().contains(part), failures::toString);
        }
    }

    /** A test whose retry places a second order, with a client that the class shares. */
    abstract static class Orders {
        static CuratorFramework client;

        @ZkLabSweep(inject = LOST_ORDER)
        void orderIsPlacedOnce() throws Exception {
            client.create().withMode(CreateMode.PERSISTENT_SEQUENTIAL).forPath("/order-");
            assertEquals(2, client.getChildren().forPath("/").size(), "placed twice");
        }
    }

    @ZkLab("--nodes=1")
    static class Injected extends Orders {
        @BeforeAll
        static void start(Lab lab) {
            client = connect(lab.hosts());
        }

        @AfterAll
        static void stop() {
            client.close();
        }
    }

    static class StaticField extends Orders {
        private static TestingServer server;

        @BeforeAll
        static void start() throws Exception {
            server = new TestingServer();
            client = connect(server.getConnectString());
        }

        @AfterAll
        static void stop() throws Exception {
            client.close();
            server.close();
        }
    }

    /** Holds its lab as an application context does. */
    static class NoField extends Orders {
        private static Runnable cleanUp;

        @BeforeEach
        void start() {
            Lab lab = new Lab("--nodes=1");
            client = connect(lab.hosts());
            cleanUp = lab::close;
        }

        @AfterEach
        void stop() {
            client.close();
            cleanUp.run();
        }
    }

    @ZkLab("--nodes=1")
    static class NotRepeatable {
        private static int runs;

        @BeforeAll
        static void start(Lab lab) {}

        @ZkLabSweep(faults = "drop-request")
        void countsItsRuns() {
            assertEquals(1, ++runs);
        }
    }

    @ZkLab("--nodes=1")
    static class InConstructor {
        InConstructor(Lab lab) {}

        @Test
        void any() {}
    }

    /** A test that cleans nothing up, and checks everything that a znode has. */
    @ZkLab("--nodes=1")
    static class Leftovers {
        private static CuratorFramework client;
        private static long session;

        @BeforeAll
        static void start(Lab lab) throws Exception {
            client = connect(lab.hosts());
            client.create().forPath("/jobs", new byte[] {1});
            client.setData().forPath("/jobs", new byte[] {2});
            client.delete().forPath(client.create().withMode(CreateMode.PERSISTENT_SEQUENTIAL).forPath("/jobs/job-"));
            client.create().withMode(CreateMode.EPHEMERAL).forPath("/member");
            session = client.getZookeeperClient().getZooKeeper().getSessionId();
        }

        @AfterAll
        static void stop() throws Exception {
            try (CuratorFramework closed = client) {
                // Later tests find what one run without faults leaves.
                assertEquals(List.of("job-0000000001"), client.getChildren().forPath("/jobs"));
            }
        }

        @BeforeEach
        void checkAndChangeTheData() throws Exception {
            client.create().withACL(Ids.READ_ACL_UNSAFE).forPath("/of-the-fixture");
            assertEquals(2, client.getData().forPath("/jobs")[0]);
            assertEquals(session, client.checkExists().forPath("/member").getEphemeralOwner());
            client.delete().forPath("/member");
        }

        @ZkLabSweep(faults = {"drop-response", "expire"})
        void jobIsSubmittedOnce() throws Exception {
            assertEquals(1, client.checkExists().forPath("/jobs").getVersion());
            client.setData().forPath("/jobs", new byte[] {3});
            String job = client.create().withMode(CreateMode.PERSISTENT_SEQUENTIAL).forPath("/jobs/job-");
            assertEquals("/jobs/job-0000000001", job);
        }

        @AfterEach
        void lockTheZnode() throws Exception {
            client.setACL().withACL(Ids.READ_ACL_UNSAFE).forPath("/jobs");
        }
    }

    /** A client that is useless once its session has expired. */
    @ZkLab("--nodes=1")
    static class PlainClient {
        private static ZooKeeper client;

        @BeforeAll
        static void start(Lab lab) throws Exception {
            client = new ZooKeeper(lab.hosts(), 30_000, event -> {});
        }

        @AfterAll
        static void stop() throws Exception {
            try (ZooKeeper closed = client) {
                assertEquals(client.getSessionId(), client.exists("/member", false).getEphemeralOwner());
            }
        }

        @ZkLabSweep(faults = {"drop-request", "expire", "pause-client", "outage"})
        void registers() throws Exception {
            client.create("/member", null, Ids.OPEN_ACL_UNSAFE, CreateMode.EPHEMERAL);
        }
    }

    /** A client that creates its namespace only once, and replaces an expired session. */
    @ZkLab("--nodes=1")
    static class Namespace {
        private static CuratorFramework client;
        private static long firstSession;

        @BeforeAll
        static void start(Lab lab) throws Exception {
            client = connect(lab.hosts());
            assertTrue(client.blockUntilConnected(60, TimeUnit.SECONDS));
            firstSession = client.getZookeeperClient().getZooKeeper().getSessionId();
        }

        @AfterAll
        static void stop() throws Exception {
            try (CuratorFramework closed = client) {
                assertNotEquals(firstSession, client.getZookeeperClient().getZooKeeper().getSessionId());
            }
        }

        @ZkLabSweep(faults = "expire")
        void createsInItsNamespace() throws Exception {
            CuratorFramework app = client.usingNamespace("app");
            app.create().forPath("/once");
            assertEquals(List.of("once"), app.getChildren().forPath("/"));
        }
    }

    static class Unsupported {
        @ZkLabSweep
        void withoutLab() {}

        @ZkLabSweep
        @ParameterizedTest
        @ValueSource(ints = 1)
        void parameterized(int number) {}
    }

    @ZkLab("--nodes=1")
    @TestMethodOrder(MethodOrderer.MethodName.class)
    static class Sharing {
        private static Lab shared;

        @BeforeAll
        static void start(Lab lab) {
            shared = lab;
        }

        @Test
        void firstLeavesDataAndFaults(Lab lab) {
            lab.run("cli", "create", "/kept");
            lab.dropRequest("getData", "/kept", "--times=all");
            lab.kill("all");
        }

        @Test
        void secondFindsOnlyTheData(Lab lab) throws Exception {
            assertSame(shared, lab);
            try (CuratorFramework client = connect(lab.hosts())) {
                assertEquals(0, client.getData().forPath("/kept").length);
            }
        }

        @Test
        @ZkLab("--nodes=1")
        void thirdHasItsOwnLab(Lab lab) throws Exception {
            assertNotSame(shared, lab);
            try (CuratorFramework client = connect(lab.hosts())) {
                assertNull(client.checkExists().forPath("/kept"));
            }
        }
    }
}
