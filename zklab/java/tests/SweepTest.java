import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.ZooKeeper;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.TestInfo;
import zklab.Lab;
import zklab.ZkLab;
import zklab.ZkLabSweep;

/** Tests of {@link ZkLabSweep}, none of which may fail. `scripts/examples junit` runs them. */
@ZkLab("--nodes=1")
class SweepTest {
    private static final List<String> INVOCATIONS = new ArrayList<>();
    private ZooKeeper client;

    @BeforeEach
    void connect(Lab lab, TestInfo test) throws Exception {
        INVOCATIONS.add(test.getDisplayName());
        client = new ZooKeeper(lab.hosts(), 30_000, event -> {});
    }

    @AfterEach
    void cleanUpThatFailsAfterAFault(TestInfo test) throws Exception {
        client.close();
        assertEquals("without faults", test.getDisplayName());
    }

    @AfterAll
    static void onlyTheSweepWithoutRequestsIsIncomplete() {
        assertEquals(1, INVOCATIONS.stream().filter("incomplete"::equals).count());
    }

    @ZkLabSweep(faults = "drop-request")
    void injectedErrorInsteadOfTheExpectedOneIsGivingUp() {
        assertThrows(KeeperException.NoNodeException.class, () -> client.delete("/a", -1));
    }

    @ZkLabSweep(faults = "drop-request")
    void threadThatWrapsTheInjectedErrorGivesUp() throws Exception {
        AtomicBoolean isDone = new AtomicBoolean();
        Thread thread =
                new Thread(
                        () -> {
                            try {
                                client.exists("/a", false);
                                isDone.set(true);
                            } catch (KeeperException | InterruptedException e) {
                                throw new IllegalStateException("failed to read", e);
                            }
                        });
        thread.start();
        thread.join();
        assertTrue(isDone.get());
    }

    @ZkLabSweep
    void withoutRequests() {}
}
