//! Checks readiness by opening a session. Creating a session is a write, so it succeeds only if a
//! quorum acknowledges it.
//!
//! A server's own report can be stale: a partitioned leader and its followers keep their roles
//! until `syncLimit` ticks have passed without contact.
//!
//! These sessions do not authenticate: a server creates a session for any client, and the result
//! must hold even if the lab is locked out.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use super::session::Session;

/// Requested session timeout. It is short, so that an abandoned probe session expires soon.
const SESSION_TIMEOUT: Duration = Duration::from_secs(2);
/// Time to wait for a server before also trying the next one.
const NEXT_SERVER_DELAY: Duration = Duration::from_millis(200);

/// Returns true if the server creates a session within the timeout.
pub async fn accepts_session(address: SocketAddr, time_limit: Duration) -> bool {
    match Session::open(address, SESSION_TIMEOUT, None, time_limit).await {
        Ok(session) => {
            // The session was created, so a failure to close it does not matter.
            let _ = session.close().await;
            true
        }
        Err(_) => false,
    }
}

/// Returns the first server that creates a session. Attempts are staggered, so a healthy ensemble
/// gets only one session.
pub async fn first_accepting_session(
    servers: &[SocketAddr],
    time_limit: Duration,
) -> Option<SocketAddr> {
    let attempts = servers.iter().map(|&server| async move {
        let accepts = accepts_session(server, time_limit).await;
        accepts.then_some(server).ok_or(())
    });
    let attempts = Vec::from_iter(attempts);
    first_success(attempts, NEXT_SERVER_DELAY).await.ok()
}

/// Returns the result of the first attempt that succeeds, and cancels the others. The next attempt
/// starts when one fails, or after `delay`.
///
/// # Errors
/// Returns the errors in the order of their occurrence if every attempt fails.
pub async fn first_success<T: Send + 'static, E: Send + 'static>(
    attempts: Vec<impl Future<Output = Result<T, E>> + Send + 'static>,
    delay: Duration,
) -> Result<T, Vec<E>> {
    let mut waiting = attempts.into_iter();
    let mut running = JoinSet::new();
    let mut errors = Vec::new();
    loop {
        match waiting.next() {
            Some(attempt) => drop(running.spawn(attempt)),
            None if running.is_empty() => return Err(errors),
            None => {}
        }

        match timeout(delay, running.join_next()).await {
            Ok(Some(Ok(Ok(result)))) => return Ok(result),
            Ok(Some(Ok(Err(error)))) => errors.push(error),
            _ => {}
        }
    }
}
