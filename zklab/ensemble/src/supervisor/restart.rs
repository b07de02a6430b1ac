//! Executes `restart`: changes the programs and the settings of nodes, and restarts the nodes at
//! once or in turn.

use std::collections::BTreeSet;

use tokio::time::Instant;
use zklab_base::clock::now_us;
use zklab_base::error::{Exit, LabError, closest_match};
use zklab_base::id::NodeId;

use super::connection::ProgressSink;
use super::lab::Lab;
use super::lifecycle::{
    await_startup, restart_each, restart_targets, start_result_and_is_serving, startup_status,
};
use super::members::stop_writers_get_pause_ms;
use crate::cluster::status::Status;
use crate::cluster::target;
use crate::fault::action::{ActionReport, build_action_report, select_nodes, was_leader};
use crate::fault::process::RestartRequest;
use crate::load::writers::ContinuousWriters;
use crate::node::{NamedServer, ServerKind, Settings};

impl RestartRequest {
    /// Returns the program to which a node switches, if it does.
    fn new_server(&self, lab: &Lab, id: NodeId) -> Result<Option<ServerKind>, LabError> {
        match (self.named_server, &lab.commands.up.upgrade_to) {
            (None, _) => Ok(self.server.clone()),
            (Some(NamedServer::Original), _) => Ok(Some(lab.ensemble.node(id).server)),
            (Some(NamedServer::Upgrade), Some(server)) => Ok(Some(server.clone())),
            (Some(NamedServer::Upgrade), None) => ServerKind::find(None).map(Some),
        }
    }

    /// Validates the settings that the nodes would have, and returns the warnings about the changes.
    fn validate(&self, owner: &Lab, nodes: &[NodeId]) -> Result<BTreeSet<String>, LabError> {
        let lab = &owner.ensemble;
        let current = Vec::from_iter(nodes.iter().map(|id| lab.edited_settings(&lab.node(*id))));
        let keys = BTreeSet::from_iter(current.iter().flat_map(Settings::keys));
        if let Some(key) = self.changes.unset_keys().find(|key| !keys.contains(key)) {
            let near = closest_match(&key, keys.iter().map(String::as_str));
            let guess = near.map(|near| format!("; did you mean {near}?"));
            let guess = guess.unwrap_or_default();
            let cause =
                format!("cannot unset {key}: no --set or --jvm has set it for these nodes{guess}");
            return Err(LabError::usage(cause).hint("nothing was changed"));
        }

        let mut warnings = BTreeSet::new();
        if self.changes.is_empty() && self.server.is_none() && self.named_server.is_none() {
            return Ok(warnings);
        }
        for (id, before) in nodes.iter().zip(current) {
            let mut after = before.clone();
            self.changes.apply(&mut after);

            let old_server = lab.server_program(*id);
            let new_server = self.new_server(owner, *id)?;
            let new_server = new_server.as_ref().unwrap_or(&old_server);
            after.check_tls_support(new_server)?;
            let known = before.warnings_for(old_server.has_feed(), lab.spec.tick_ms);
            let known = known.unwrap_or_default();
            let found = after.warnings_for(new_server.has_feed(), lab.spec.tick_ms)?;
            warnings.extend(found.into_iter().filter(|warning| !known.contains(warning)));

            for key in &self.changes.unset {
                let is_default = after.keys().contains(key);
                if !is_default && lab.is_set_by_lab(*id, key) {
                    warnings.insert(format!("the lab needs {key}, and now uses its own value"));
                }
            }

            let offered = [lab.spec.settings.opened_ports(), before.opened_ports()].concat();
            let mut added = after.opened_ports();
            added.retain(|port| !offered.contains(port) && lab.net.port_forwarder().is_some());
            warnings.extend(added.into_iter().map(|(name, port)| {
                format!(
                    "the new {name} port {port} is reachable only inside the lab; see `zklab exec`"
                )
            }));
        }
        Ok(warnings)
    }

    /// Sets the program and the settings with which a node starts next.
    fn apply(&self, lab: &Lab, id: NodeId) -> Result<(), LabError> {
        if let Some(server) = self.new_server(lab, id)? {
            lab.ensemble.set_server_program(id, server);
        }
        lab.ensemble.change_settings(id, &self.changes)
    }
}

/// Stops nodes and starts them again.
///
/// # Errors
/// Fails if a node does not exit or cannot be started. A rolling restart also fails at the first
/// node that does not serve again, and leaves the rest untouched.
pub(super) async fn restart(
    owner: &Lab,
    selectors: &[String],
    options: &RestartRequest,
    progress: &ProgressSink,
) -> Result<ActionReport, LabError> {
    let lab = &owner.ensemble;
    let (mut nodes, status) = select_nodes(lab, selectors).await?;
    let warnings = Vec::from_iter(options.validate(owner, &nodes)?);

    if !options.rolling {
        for id in &nodes {
            options.apply(owner, *id)?;
        }

        let begin = now_us();
        restart_targets(&owner.faults, target::from_nodes(&nodes), options.hard).await?;
        let has_settled = await_startup(lab, &nodes).await;

        let result = |id: &NodeId| start_result_and_is_serving(lab, *id, begin).0;
        let mut report = build_action_report(lab, "restart", nodes.iter().map(result).collect());
        report.exit = startup_status(lab, &nodes);
        report.warnings = warnings;
        if !has_settled {
            report.record_timeout(lab, &nodes);
        }
        return Ok(report);
    }

    // Restart the leader last.
    nodes.sort_by_key(|id| was_leader(&status, *id));
    let mut report = rolling_restart(owner, &nodes, &status, options, progress).await?;
    report.warnings.extend(warnings);
    Ok(report)
}

async fn rolling_restart(
    owner: &Lab,
    nodes: &[NodeId],
    status: &Status,
    options: &RestartRequest,
    progress: &ProgressSink,
) -> Result<ActionReport, LabError> {
    let lab = &owner.ensemble;
    if !status.quorum {
        return Err(LabError::new(
            Exit::Missed,
            "a rolling restart needs a serving quorum, and there is none; nothing was changed",
        )
        .hint("`zklab restart all` restarts all nodes at once"));
    }

    let clients = ContinuousWriters::start(lab);
    clients
        .wait_for_first_acks(Instant::now() + lab.response_timeout())
        .await;

    let mut actions = Vec::new();
    for id in nodes {
        // Switch each node only in its turn, so that a failure leaves the remaining ones unchanged.
        options.apply(owner, *id)?;
        actions.extend(restart_each(owner, &[*id], status.leader, options.hard, progress).await?);
    }

    let cause = clients.lockout().map(|lockout| lockout.cause);
    let mut report = build_action_report(lab, "restart", actions);
    report.writes_paused_ms = stop_writers_get_pause_ms(clients).await?;
    if report.writes_paused_ms.is_none() {
        let cause = cause.as_deref().unwrap_or("no write was acknowledged");
        (report.warnings).push(format!("the write pause was not measured: {cause}"));
    }
    Ok(report)
}
