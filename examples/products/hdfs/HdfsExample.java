import java.io.IOException;
import java.util.*;
import java.util.concurrent.*;
import org.apache.hadoop.fs.*;
import org.apache.hadoop.ha.HAServiceProtocol;
import org.apache.hadoop.ha.HAServiceProtocol.HAServiceState;
import org.apache.hadoop.hdfs.HdfsConfiguration;
import org.apache.hadoop.hdfs.tools.NNHAServiceTarget;

/** There are never two active NameNodes, and no directory is lost. */
public class HdfsExample extends ProductClient {
    final Map<Integer, HAServiceProtocol> nameNodes = new HashMap<>();
    FileSystem files;
    volatile boolean wereBothActive;

    public static void main(String[] args) throws Exception {
        new HdfsExample().serve();
    }

    void setUp() throws Exception {
        var config = new HdfsConfiguration();
        for (int id : List.of(1, 2)) {
            var target = new NNHAServiceTarget(config, "main", "" + id);
            nameNodes.put(id, target.getHealthMonitorProxy(config, 10_000, 0));
        }
        awaitControllers();
        files = FileSystem.get(config);
        Executors.newSingleThreadScheduledExecutor().scheduleWithFixedDelay(() -> {
            // The third query rules out a failover between the first two.
            if (isActive(1) && isActive(2) && isActive(1)) wereBothActive = true;
        }, 0, 100, TimeUnit.MILLISECONDS);
    }

    void request(long id) throws Exception {
        if (!files.mkdirs(new Path("/" + id))) throw new IOException("mkdirs failed");
    }

    /** Finds the active NameNode, because HDFS needs ZooKeeper only to elect it. */
    void coordinate(long id) throws Exception {
        if (!isActive(1) && !isActive(2)) throw new IOException("no NameNode is active");
    }

    String failOver() throws Exception {
        int old = isActive(1) ? 1 : 2, next = 3 - old;
        zklab("kill zkfc" + old + " name" + old);
        await("the standby to take over", () -> isActive(next));
        zklab("start zkfc" + old + " name" + old);
        awaitControllers();
        return "NameNode " + next + " took over";
    }

    String verify() throws Exception {
        check(!wereBothActive, "both NameNodes were active");
        checkIds("the file system", Arrays.stream(files.listStatus(new Path("/")))
            .map(status -> Long.valueOf(status.getPath().getName())).toList());
        return "never two active NameNodes; " + acknowledged.size() + " directories exist";
    }

    /** Deletes the lock, and the znode that names the NameNode to fence. */
    void damage() throws Exception {
        zklab("kill zkfc" + (isActive(1) ? 1 : 2));
        zklab("cli delete /hadoop-ha/main/ActiveBreadCrumb");
        zklab("cli delete /hadoop-ha/main/ActiveStandbyElectorLock");
        await("two active NameNodes", () -> wereBothActive);
    }

    void awaitControllers() throws Exception {
        for (int id : List.of(1, 2)) {
            retry("NameNode " + id, nameNodes.get(id)::monitorHealth);
            await("controller " + id, () -> zklab("sessions").contains("zkfc" + id));
        }
    }

    boolean isActive(int id) {
        try {
            return nameNodes.get(id).getServiceStatus().getState() == HAServiceState.ACTIVE;
        } catch (IOException down) {
            return false;
        }
    }
}
