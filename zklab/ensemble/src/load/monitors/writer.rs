//! The writer that stays on one server. It never waits for another, so one of the writers notices at
//! once when the ensemble commits again.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use zklab_base::clock::now_us;

use super::client::MonitorClient;
use super::context::{MonitorContext, StartToken, WRITE_INTERVAL};
use crate::load::probe_writer::ProbeWriter;

/// Interval between attempts to connect while other servers acknowledge writes. Apache ZooKeeper
/// logs each attempt that it rejects.
const UNHURRIED_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Writes until the workload stops, and then closes the session.
pub(super) async fn write_until_stopped(mut client: MonitorClient, mut starting: StartToken) {
    let context = client.context.clone();
    let writer = ProbeWriter::Absent;

    while !context.workload.is_stopped() {
        if !client.session.is_connected() && client.connect().await.is_err() {
            starting.take();
            wait_before_retry(&context).await;
            continue;
        }

        let xid = writer.send(&mut client.session, 0);
        let result = client.receive(xid, writer.expected_error()).await;
        starting.take();
        if let Ok(response) = result {
            context.last_acks_us[client.home].store(response.at_us, Ordering::Relaxed);
        }

        if client.session.is_connected() {
            context.write_turns.lock().await.tick().await;
        } else {
            let node = client.node();
            context.recorder.add_disconnect(client.role, node, now_us());
            sleep(WRITE_INTERVAL).await;
        }
    }
    client.close().await;
}

/// Waits for one write interval during a write pause, and longer otherwise.
async fn wait_before_retry(context: &MonitorContext) {
    let deadline = Instant::now() + UNHURRIED_RETRY_INTERVAL;
    loop {
        sleep(WRITE_INTERVAL).await;
        let pause = Duration::from_micros(now_us().saturating_sub(context.last_ack_us()));
        if pause > WRITE_INTERVAL * 2 || Instant::now() >= deadline {
            return;
        }
    }
}
