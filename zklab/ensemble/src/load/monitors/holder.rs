//! Lock holders: sessions that each own an ephemeral znode, and stay idle, only read, or go silent.
//!
//! The reading holders list all locks. That shows when the ensemble ends a session, even if the
//! session's own client never learns of it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;
use zkd_proto::error::ErrorCode;
use zkd_proto::record::proto::ChildrenStatResponse;
use zklab_base::clock::now_us;
use zklab_base::event::HexZxid;
use zklab_check::history::OpKind;
use zklab_net::probe::session::SessionError;
use zklab_net::relay::HexSessionId;

use super::client::MonitorClient;
use super::context::{MonitorContext, StartToken};
use crate::load::request::LoadRequest;
use crate::load::session_log::{ClientRole, LockListing};

/// Parent of the locks. Each lock is an ephemeral znode that is named after its session.
pub const LOCKS_PATH: &str = "/zklab-locks";

/// Delay after a failed attempt to connect, and between two checks of a silent holder's lock.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Number of listings of a reading holder per session timeout.
const READS_PER_TIMEOUT: u32 = 8;
/// Number of pings of any other holder per session timeout, as in the Java client.
const PINGS_PER_TIMEOUT: u32 = 3;

/// Holds a lock, and acquires a new one whenever a server reports that the session has expired.
pub(super) async fn hold_locks(mut client: MonitorClient, mut starting: StartToken) {
    while acquire_lock(&mut client, starting.take()).await {
        keep_session(&mut client).await;
    }
}

/// Lists the locks without holding one, also after the workload has stopped.
pub(super) async fn read_locks(mut client: MonitorClient) {
    loop {
        if client.connect().await.is_ok() {
            keep_session(&mut client).await;
        }
        select_next_server(&mut client).await;
    }
}

/// Abandons one lock per session timeout, so that every failover meets a silent session.
pub(super) async fn abandon_locks(context: Arc<MonitorContext>, session_timeout: Duration) {
    let count = context.servers.len();
    let roles = [ClientRole::PausedHolder, ClientRole::CrashedHolder];
    let mut silent = JoinSet::new();
    for number in 0.. {
        let home = number / roles.len() % count;
        let role = roles[number % roles.len()];
        let mut client = MonitorClient::new(&context, role, home, session_timeout);
        if !acquire_lock(&mut client, None).await {
            break;
        }

        silent.spawn(stay_silent_until_expiry(client));
        sleep(session_timeout).await;
        while silent.try_join_next().is_some() {}
    }
    silent.join_all().await;
}

/// Acquires one lock, and abandons it.
pub(super) async fn abandon_lock(mut client: MonitorClient, starting: StartToken) {
    if acquire_lock(&mut client, starting).await {
        stay_silent_until_expiry(client).await;
    }
}

/// Sends nothing until the lock is gone. Then continues as if it were not, like an application that
/// wakes up from a pause.
async fn stay_silent_until_expiry(mut client: MonitorClient) {
    let recorder = client.context.recorder.clone();
    if client.role == ClientRole::CrashedHolder {
        client.session.disconnect();
    }
    recorder.mark_silent(client.record, now_us());

    while !recorder.is_lock_gone(client.record) {
        sleep(RETRY_INTERVAL).await;
    }
    keep_session(&mut client).await;
}

/// Tries the servers in turn until a new session has its lock. Returns false if the workload stops
/// first.
async fn acquire_lock(client: &mut MonitorClient, mut starting: StartToken) -> bool {
    while !client.context.workload.is_stopped() {
        if client.connect().await.is_ok() && create_lock(client).await.is_ok() {
            return true;
        }
        starting.take();

        // After a lost response, the zxid of the lock is unknown. Each session costs the ensemble
        // two transactions, so the next one opens only when this one is due to expire.
        if client.session.id().is_some() {
            client.forget_session();
            sleep(client.session.granted_timeout()).await;
        }
        select_next_server(client).await;
    }
    false
}

async fn create_lock(client: &mut MonitorClient) -> Result<(), SessionError> {
    let id = client.session.id().ok_or(SessionError::Expired)?;
    let mut lock = LoadRequest::new(OpKind::Create, format!("{LOCKS_PATH}/{:x}", id.0));
    lock.ephemeral = true;

    let mut response = client.call(Some(&lock), Some(ErrorCode::NoNode)).await?;
    if response.err != 0 {
        let parent = LoadRequest::new(OpKind::Create, LOCKS_PATH);
        client
            .call(Some(&parent), Some(ErrorCode::NodeExists))
            .await?;
        response = client.call(Some(&lock), None).await?;
    }

    let zxid = HexZxid(response.zxid.0);
    client.context.recorder.mark_locked(client.record, zxid);
    Ok(())
}

/// Keeps the session alive until a server reports that it has expired.
async fn keep_session(client: &mut MonitorClient) {
    while client.session.id().is_some() {
        if !client.session.is_connected() && client.connect().await.is_err() {
            select_next_server(client).await;
            continue;
        }

        // The record has only the answered requests, so a failed one needs no handling.
        let sent_us = now_us();
        let interval = if client.role == ClientRole::ReadingHolder {
            let _ = list_locks(client).await;
            client.session.granted_timeout().min(client.requested) / READS_PER_TIMEOUT
        } else {
            let _ = client.call(None, None).await;
            client.session.granted_timeout() / PINGS_PER_TIMEOUT
        };
        let elapsed = Duration::from_micros(now_us() - sent_us);
        client
            .wait_while_connected(interval.saturating_sub(elapsed))
            .await;

        // Without the return, a server that has failed once would have no holder at its next fault.
        let home_ack_us = client.context.last_acks_us[client.home].load(Ordering::Relaxed);
        if !client.session.is_connected() {
            select_next_server(client).await;
        } else if client.server != client.home && home_ack_us > sent_us {
            client.session.disconnect();
            client.server = client.home;
        }
    }
}

async fn select_next_server(client: &mut MonitorClient) {
    client.server = (client.server + 1) % client.context.servers.len();
    sleep(RETRY_INTERVAL).await;
}

async fn list_locks(client: &mut MonitorClient) -> Result<(), SessionError> {
    let request = LoadRequest::new(OpKind::Children, LOCKS_PATH);
    let response = client.call(Some(&request), None).await?;
    let listed: ChildrenStatResponse = response.decode()?;

    let mut holders = Vec::new();
    for name in &listed.children {
        if let Ok(id) = u64::from_str_radix(name, 16) {
            holders.push(HexSessionId(id.cast_signed()));
        }
    }
    holders.sort_unstable();

    let zxid = HexZxid(listed.stat.pzxid.0);
    let listing = LockListing {
        zxid,
        holders: holders.clone(),
    };
    client.context.recorder.add_listing(client.record, listing);
    watch_abandoned_lock(client, &holders).await
}

/// Waits for one abandoned lock at a time, as the next client in a queue does. `holders` is the
/// client's latest listing. A server sends the event before any response that shows the change.
async fn watch_abandoned_lock(
    client: &mut MonitorClient,
    holders: &[HexSessionId],
) -> Result<(), SessionError> {
    let recorder = client.context.recorder.clone();
    if let Some(released) = client.watched.take_if(|id| !holders.contains(id))
        && !client.session.take_watch_event()
    {
        recorder.add_missed_event(released, client.node());
    }

    if client.watched.is_none()
        && let Some(id) = recorder.last_silent_session()
        && holders.contains(&id)
    {
        let mut request = LoadRequest::new(OpKind::Get, format!("{LOCKS_PATH}/{:x}", id.0));
        request.watch = true;
        client.call(Some(&request), None).await?;
        client.watched = Some(id);
    }
    Ok(())
}
