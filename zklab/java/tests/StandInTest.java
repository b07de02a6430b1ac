import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.File;
import java.net.ConnectException;
import java.net.Socket;
import java.util.Map;
import org.apache.curator.framework.CuratorFramework;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.ZooKeeper;
import org.junit.jupiter.api.Test;
import zklab.InstanceSpec;
import zklab.TestingCluster;
import zklab.TestingServer;

/** Tests of the stand-ins for Curator's test servers. `scripts/examples junit` runs them. */
class StandInTest {
    @Test
    void serverKeepsItsPortDataAndSessionsUntilItIsClosed() throws Exception {
        TestingServer server = new TestingServer(false);
        File data = server.getTempDirectory();
        try (server; CuratorFramework client = SharedLabTest.connect("127.0.0.1:" + server.getPort())) {
            server.start();
            server.start();
            client.create().withMode(CreateMode.EPHEMERAL).forPath("/member");
            server.stop();
            assertThrows(ConnectException.class, () -> new Socket("127.0.0.1", server.getPort()).close());
            server.restart();
            assertNotNull(client.checkExists().forPath("/member"));
            server.stop();
            try (TestingServer next = new TestingServer(server.getPort(), data)) {
                assertEquals(server.getConnectString(), next.getConnectString());
                assertNotNull(client.checkExists().forPath("/member"));
            }
        }
        assertFalse(data.exists());
        assertThrows(IllegalStateException.class, server::restart);
    }

    @Test
    void settingsReachTheServer() throws Exception {
        InstanceSpec spec = new InstanceSpec(null, -1, -1, -1, true, -1, 100, -1, Map.of("maxSessionTimeout", 7000));
        try (TestingServer server = new TestingServer(spec, true);
                CuratorFramework client = SharedLabTest.connect(server.getConnectString())) {
            client.checkExists().forPath("/");
            assertEquals(7000, client.getZookeeperClient().getZooKeeper().getSessionTimeout());
        }
    }

    @Test
    void clientLeavesTheKilledServerOfACluster() throws Exception {
        try (TestingCluster cluster = new TestingCluster(3);
                CuratorFramework client = SharedLabTest.connect(cluster.getConnectString())) {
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
        }
    }
}
