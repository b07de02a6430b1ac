import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotSame;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.platform.engine.discovery.DiscoverySelectors.selectClass;

import java.util.List;
import java.util.stream.Collectors;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.retry.RetryNTimes;
import org.apache.zookeeper.CreateMode;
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
        assertFailures(NotRepeatable.class, "must be repeatable");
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

    /** Runs a class, and expects one failure for each of these parts of a message. */
    private static void assertFailures(Class<?> tests, String... parts) {
        var listener = new SummaryGeneratingListener();
        var request = LauncherDiscoveryRequestBuilder.request().selectors(selectClass(tests));
        LauncherFactory.create().execute(request.build(), listener);
        List<String> failures =
                listener.getSummary().getFailures().stream()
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
        @BeforeAll
        static void start(Lab lab) {}

        @ZkLabSweep(faults = "drop-request")
        void createsTheSameZnode(Lab lab) throws Exception {
            try (CuratorFramework client = connect(lab.hosts())) {
                client.create().forPath("/once");
            }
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
