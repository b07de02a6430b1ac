//! Adds or removes a node with `reconfig`, without restarting any other server.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use zkd_config::Membership;
use zkd_proto::error::ErrorCode;
use zkd_proto::jute::Record;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::ReconfigRequest;
use zklab_base::error::{Exit, LabError};
use zklab_base::event::Role;
use zklab_net::probe::session::SessionError;

use super::{Lab, stop_writers_get_pause_ms};
use crate::cluster::Ensemble;
use crate::load::writers::ContinuousWriters;
use crate::node::NodeSpec;
use crate::node::config::server_line;

/// Interval between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Returns true if `reconfig` can be used when there are `others` nodes besides the one that
/// changes. A single server runs standalone and cannot be reconfigured.
///
/// # Errors
/// Fails if the servers accept membership changes only through `reconfig`, but the lab lacks the
/// credentials for it.
pub(super) fn can_use_reconfig(lab: &Ensemble, others: usize) -> Result<bool, LabError> {
    if !lab.uses_reconfig()
        && lab.any_node_has(|settings| settings.reconfig_enabled() == Some(true))
    {
        return Err(LabError::usage(
            "zklab cannot reconfigure this lab: it has reconfigEnabled=true \
            and a custom super user whose password zklab does not know; nothing was changed",
        )
        .hint("start the lab with --auth digest:USER:PASSWORD of that user"));
    }
    Ok(lab.uses_reconfig() && others > 1)
}

/// Adds a node to the member list or removes it, while clients write. Returns the longest write
/// pause in milliseconds, if it was measured.
pub(super) async fn reconfigure(
    lab: &Lab,
    spec: &NodeSpec,
    joins: bool,
) -> Result<Option<f64>, LabError> {
    let ensemble = &lab.ensemble;
    let clients = ContinuousWriters::start(ensemble);
    clients
        .wait_for_first_acks(Instant::now() + ensemble.response_timeout())
        .await;

    let deadline = Instant::now() + ensemble.rejoin_timeout();
    loop {
        let why = match reconfig_unless_applied(ensemble, spec, joins).await {
            Ok(true) => break,
            Ok(false) => "no leader has confirmed the new configuration".to_owned(),
            Err(SessionError::Refused(code))
                if !TRANSIENT_ERRORS.map(ErrorCode::code).contains(&code) =>
            {
                let why = ErrorCode::from_code(code)
                    .map_or_else(|| code.to_string(), |code| code.to_string());
                return Err(LabError::usage(format!(
                    "the ensemble rejected the reconfiguration: {why}"
                ))
                .hint(
                    "in a lab started with --set reconfigEnabled=false, zklab restarts the \
                        servers instead",
                ));
            }
            Err(error) => error.to_string(),
        };

        if Instant::now() >= deadline {
            return Err(LabError::new(
                Exit::Missed,
                format!("the reconfiguration timed out: {why}"),
            )
            .hint("`zklab cli get /zookeeper/config` shows the current configuration"));
        }
        sleep(RETRY_INTERVAL).await;
    }

    let has_role = |lab: &Ensemble| {
        let view = lab.reported_state(spec.id);
        !joins || view.serving && (view.state == Some(Role::Observer)) != spec.is_voter()
    };
    ensemble.wait_until(deadline, has_role).await;
    clients
        .wait_for_next_ack(Instant::now() + ensemble.response_timeout())
        .await;
    stop_writers_get_pause_ms(clients).await
}

/// Error codes after which a retry may succeed.
const TRANSIENT_ERRORS: [ErrorCode; 2] =
    [ErrorCode::NewConfigNoQuorum, ErrorCode::ReconfigInProgress];

/// Requests the change unless it is already in effect. Returns true if it already was.
///
/// The result is confirmed by reading the configuration, because the response can be lost when the
/// leader itself is removed.
async fn reconfig_unless_applied(
    lab: &Ensemble,
    spec: &NodeSpec,
    joins: bool,
) -> Result<bool, SessionError> {
    let Some((leader, _)) = lab.serving_leader() else {
        return Ok(false);
    };
    let mut session = lab
        .spec
        .login
        .open_with(
            lab.connect_without_relay(leader),
            lab.response_timeout(),
            None,
            lab.response_timeout(),
        )
        .await?;

    let text = session
        .get(zkd_proto::path::CONFIG)
        .await?
        .data
        .unwrap_or_default();
    let sid = spec.id.sid();
    let members = Membership::parse_text(&String::from_utf8_lossy(&text));
    let is_done = members.is_ok_and(|members| members.server(sid).is_some() == joins);

    if !is_done {
        let change = ReconfigRequest {
            joining: joins.then(|| format!("server.{sid}={}", server_line(spec, &*lab.net))),
            leaving: (!joins).then(|| sid.to_string()),
            new_members: None,
            config_id: -1,
        };
        (session.call(OpCode::Reconfig, |out| change.encode(out))).await?;
    }

    session.close().await?;
    Ok(is_done && (joins || leader != spec.id))
}
