import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.curator.framework.state.ConnectionStateListener;

/**
 * A job takes no more checkpoints after a short disconnection.
 *
 * <p>The job pauses when the connection is suspended, but resumes only when a lost session has been
 * replaced. A reconnect that keeps the session leaves it paused. Modelled on FLINK-14091.
 */
public final class SuspendedForever implements ConnectionStateListener {
    private final boolean isFixed;
    private boolean wasLost;
    private volatile boolean isPaused;

    private SuspendedForever(boolean isFixed) {
        this.isFixed = isFixed;
    }

    @Override
    public void stateChanged(CuratorFramework client, ConnectionState state) {
        if (state == ConnectionState.SUSPENDED || state == ConnectionState.LOST) {
            isPaused = true;
            wasLost = state == ConnectionState.LOST;
        } else if (state == ConnectionState.RECONNECTED && (wasLost || isFixed)) {
            isPaused = false;
        }
    }

    public static void main(String[] args) throws Exception {
        SuspendedForever job = new SuspendedForever(Common.isFixed(args));
        CuratorFramework client = Common.connect();
        client.getConnectionStateListenable().addListener(job);
        int taken = 0;
        while (taken < 20 && Common.eventually(() -> !job.isPaused)) {
            Common.createIfMissing(client, "/checkpoint-" + taken++);
            Thread.sleep(10);
        }

        Common.exit(taken == 20, "the job stopped after " + taken + " of 20 checkpoints");
    }
}
