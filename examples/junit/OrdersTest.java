import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.curator.retry.RetryNTimes;
import org.apache.zookeeper.CreateMode;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import zklab.Lab;
import zklab.ZkLab;
import zklab.ZkLabSweep;

/** Example of the JUnit extension. `scripts/examples junit` compiles and runs it. */
@ZkLab
class OrdersTest {
    private CuratorFramework client;

    @BeforeEach
    void connect(Lab lab) {
        client = CuratorFrameworkFactory.newClient(lab.hosts(), new RetryNTimes(10, 50));
        client.start();
    }

    @AfterEach
    void disconnect() {
        client.close();
    }

    @Test
    void orderIsPlacedOnceWhenTheResponseIsLost(Lab lab) throws Exception {
        client.create().forPath("/orders");
        Lab.Fault fault = lab.dropResponse("create", "/orders/*");

        // Without withProtection(), Curator's retry would create a second order.
        client.create()
                .withProtection()
                .withMode(CreateMode.PERSISTENT_SEQUENTIAL)
                .forPath("/orders/order-");

        assertEquals(1, fault.fired());
        List<String> orders = client.getChildren().forPath("/orders");
        assertEquals(1, orders.size(), orders::toString);
    }

    @ZkLabSweep(faults = "drop-response")
    @ZkLab("--nodes=1")
    void orderIsPlacedOnceWhicheverResponseIsLost() throws Exception {
        client.create().withProtection().withMode(CreateMode.PERSISTENT_SEQUENTIAL).forPath("/o-");

        List<String> znodes = client.getChildren().forPath("/");
        assertEquals(1, znodes.stream().filter(name -> name.contains("-o-")).count());
    }

    @Test
    @ZkLab("--nodes=1")
    void lockHolderIsNotifiedOfItsExpiry(Lab lab) throws Exception {
        CountDownLatch lost = new CountDownLatch(1);
        client.getConnectionStateListenable()
                .addListener(
                        (unused, state) -> {
                            if (state == ConnectionState.LOST) {
                                lost.countDown();
                            }
                        });
        new InterProcessMutex(client, "/lock").acquire();

        lab.expire("--owner=/lock");

        assertTrue(lost.await(30, TimeUnit.SECONDS));
    }
}
