import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.lang.reflect.InvocationTargetException;
import java.net.URL;
import java.net.URLClassLoader;
import java.util.List;
import org.apache.curator.framework.CuratorFramework;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import zklab.Lab;
import zklab.TestingServer;
import zklab.ZkLab;
import zklab.ZkLabSweep;

/**
 * Tests of a platform on which zklab cannot run. `scripts/examples junit` runs them apart from the
 * tests of labs, because Curator's server sets system properties.
 */
class OtherPlatformTest {
    @BeforeEach
    void leaveLinux() {
        System.setProperty("os.name", "Plan 9");
    }

    @AfterEach
    void returnToLinux() {
        System.setProperty("os.name", "Linux");
    }

    @Test
    void curatorsServerTakesOver() throws Exception {
        try (TestingServer server = new TestingServer();
                CuratorFramework client = SharedLabTest.connect(server.getConnectString())) {
            client.create().forPath("/kept");
            assertTrue(Thread.getAllStackTraces().keySet().stream().anyMatch(one -> one.getName().startsWith("SyncThread")));
            server.restart();
            assertNotNull(client.checkExists().forPath("/kept"));
        }
    }

    @Test
    void sweptTestRunsOnceAndFaultsAreSkipped() {
        var summary = SharedLabTest.run(Suite.class);
        assertEquals(
                List.of(1L, 2L, 1L, 0L),
                List.of(
                        summary.getTestsSucceededCount(), summary.getTestsAbortedCount(), summary.getTestsSkippedCount(),
                        summary.getTotalFailureCount()));
    }

    @Test
    void withoutCuratorTheErrorNamesThePlatform() throws Exception {
        URL classes = TestingServer.class.getProtectionDomain().getCodeSource().getLocation();
        try (URLClassLoader loader = new URLClassLoader(new URL[] {classes}, null)) {
            var constructor = loader.loadClass(TestingServer.class.getName()).getConstructor();
            String message = assertThrows(InvocationTargetException.class, constructor::newInstance).getCause().getMessage();
            assertTrue(message.contains("Plan 9") && message.contains("curator-test"), message);
        }
    }

    @ZkLab("--nodes=1")
    static class Suite {
        @ZkLabSweep
        void swept(Lab lab) throws Exception {
            try (CuratorFramework client = SharedLabTest.connect(lab.hosts())) {
                client.create().forPath("/once");
            }
        }

        @Test
        void withFault(Lab lab) {
            lab.dropResponse("create");
        }

        @Test
        @ZkLab("--tick=100ms")
        void withOption(Lab lab) {}
    }
}
