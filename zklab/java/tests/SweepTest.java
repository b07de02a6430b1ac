import static org.junit.jupiter.api.Assertions.assertAll;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;
import static org.junit.platform.engine.discovery.DiscoverySelectors.selectClass;

import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Collectors;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.ZooKeeper;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;
import org.junit.platform.launcher.listeners.SummaryGeneratingListener;
import zklab.Lab;
import zklab.ZkLab;
import zklab.ZkLabSweep;

/** Tests of {@link ZkLabSweep}. `scripts/examples junit` runs them. */
class SweepTest {
    @Test
    void onlyFailedChecksFail() {
        var listener = new SummaryGeneratingListener();
        var request = LauncherDiscoveryRequestBuilder.request().selectors(selectClass(Swept.class));
        LauncherFactory.create().execute(request.build(), listener);
        List<String> failures =
                listener.getSummary().getFailures().stream()
                        .map(failure -> failure.getException().toString())
                        .map(text -> text.replaceAll("(?s).*Multiple Failures.*(collected).*", "$1"))
                        .map(text -> text.replaceAll(".*Error: (.*)( ==>|: the test's body sent no).*", "$1"))
                        .sorted()
                        .collect(Collectors.toList());
        assertEquals(
                List.of("collected", "dead worker", "in the teardown", "in the thread", "no fault was tried"),
                failures);
        assertEquals(1, listener.getSummary().getTestsAbortedCount());
    }

    @ZkLab("--nodes=1")
    static class Swept {
        private static final String LOST_READ = "drop-request:exists /a";
        private ZooKeeper client;
        private boolean isInconsistent;

        @BeforeEach
        void connect(Lab lab) throws Exception {
            client = new ZooKeeper(lab.hosts(), 30_000, event -> {});
        }

        @AfterEach
        void check() throws Exception {
            client.close();
            assertFalse(isInconsistent, "in the teardown");
        }

        @ZkLabSweep(faults = "drop-request")
        void injectedErrorInsteadOfTheExpectedOneIsGivingUp() {
            assertThrows(KeeperException.NoNodeException.class, () -> client.delete("/a", -1));
        }

        @ZkLabSweep(inject = LOST_READ, connectionErrors = UnsupportedOperationException.class)
        void addedTypeIsGivingUp() {
            assertThrows(IllegalStateException.class, this::read);
            throw new UnsupportedOperationException();
        }

        @ZkLabSweep(inject = LOST_READ)
        void wrappedAndCollectedErrorsAreGivingUp() {
            Exception injected = assertThrows(IllegalStateException.class, this::read);
            assertAll(
                    () -> assertAll(() -> { throw injected; }),
                    () -> assertDoesNotThrow(() -> { throw injected; }),
                    () -> assertInstanceOf(KeeperException.NoNodeException.class, injected.getCause()),
                    () -> fail(injected),
                    () -> { throw new AssertionError(injected); },
                    () -> { throw new KeeperException.NoNodeException(); });
        }

        @ZkLabSweep(inject = LOST_READ)
        void failedCheckAmongCollectedErrors() {
            assertAll(this::read, () -> fail("collected"));
        }

        @ZkLabSweep(inject = LOST_READ)
        void teardownChecksAfterGivingUp() {
            isInconsistent = true;
            read();
        }

        @ZkLabSweep(inject = LOST_READ)
        void workerEndsWithTheInjectedError() throws Exception {
            AtomicBoolean isDone = new AtomicBoolean();
            inThread(() -> isDone.set(!read()));
            assertTrue(isDone.get(), "dead worker");
        }

        @ZkLabSweep(inject = LOST_READ)
        void threadChecks() throws Exception {
            inThread(() -> assertTrue(false, "in the thread"));
            read();
        }

        @ZkLabSweep(waive = {"drop-request", "expire"})
        void allFaultsAreWaived() {
            read();
        }

        @ZkLabSweep
        void withoutRequests() {}

        private boolean read() {
            try {
                return client.exists("/a", false) != null;
            } catch (KeeperException | InterruptedException e) {
                throw new IllegalStateException("failed to read", e);
            }
        }

        private static void inThread(Runnable task) throws InterruptedException {
            Thread thread = new Thread(task);
            thread.start();
            thread.join();
        }
    }
}
