//! Rewrites the targets of a lab's actions as the roles that they had at that moment, because a run
//! elects its own leaders. Labels connect the steps that hit the same target.

use zklab_base::event::FaultKind;
use zklab_base::id::NodeId;
use zklab_ensemble::fault::label::replace_names;
use zklab_ensemble::fault::owner::OWNER;
use zklab_ensemble::fault::partition::is_list_of_groups;
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::supervisor::command_log::{CommandsReport, LoggedAction};

use super::outcomes::LabOutcomes;
use super::paths::named_pattern;
use crate::spec::action::WrittenAction;

/// Converter of a lab's actions, in their order, to the actions of steps.
pub(super) struct TargetWriter<'a> {
    report: &'a CommandsReport,
    outcomes: &'a LabOutcomes,
    /// The nodes that have a label, in the order of their labels.
    labeled: Vec<NodeId>,
}

impl<'a> TargetWriter<'a> {
    pub(super) fn new(report: &'a CommandsReport, outcomes: &'a LabOutcomes) -> Self {
        Self {
            report,
            outcomes,
            labeled: Vec::new(),
        }
    }

    /// Returns the text of the action with this index.
    pub(super) fn rewrite(&mut self, index: usize) -> String {
        let action = &self.report.actions[index];
        let has_faults = !action.roles.fault_ids.is_empty();
        let mut request = action.request.clone();
        if let Some(side) = chosen_side(action)
            && let FaultRequest::Partition(partition) = &mut request
            && (has_faults || partition.words[0] == "halves" || self.needs_labels(index, side))
        {
            partition.words = vec!["isolate".to_owned()];
            partition.words.extend(side.iter().map(NodeId::to_string));
        }

        // `owner PATH` waits for a live owner, and a request fault has its own option of that name.
        let accepts_owner =
            !action.request.properties().is_undo && !matches!(request, FaultRequest::Client(_));
        let mut owners = self.outcomes.owners_at(action.begin_us);
        // An application may own several paths, and the action's own one comes first.
        owners.sort_by_key(|(path, _)| named_pattern(action) != Some(path));
        let mut owned_path = None;
        for selector in request.selectors_mut() {
            *selector = replace_names(selector, |name| {
                if !self.is_app(name) {
                    return self.rewrite_nodes(index, name);
                }
                match owners.iter().find(|(_, app)| *app == name) {
                    Some((path, _)) if accepts_owner && owned_path.is_none() => {
                        owned_path = Some(*path);
                        Some(OWNER.to_owned())
                    }
                    _ => self.outcomes.has_owners().then(|| format!("@{name}")),
                }
            });
        }

        let text = request.action().unwrap_or_default();
        match owned_path {
            Some(path) => WrittenAction::from(text).with_owner_path(path).to_string(),
            None => text,
        }
    }

    fn is_app(&self, name: &str) -> bool {
        self.report
            .up
            .lab
            .setup
            .apps
            .iter()
            .any(|app| app.name == name)
    }

    /// Returns what replaces one name or role, or `None` if it selects the right nodes in any run.
    fn rewrite_nodes(&mut self, index: usize, selector: &str) -> Option<String> {
        let action = &self.report.actions[index];
        let nodes = selected_nodes(action, selector);
        if nodes.is_empty() || action.roles.voters.len() == 1 {
            return None;
        }

        // After `partition`, a role without a label would be read as the kind of the partition.
        let is_group = matches!(&action.request, FaultRequest::Partition(partition) if is_list_of_groups(&partition.words));
        let needs_labels = is_group || self.needs_labels(index, &nodes);
        if let [node] = nodes[..]
            && self.role_of(index, node) == "leader"
            && !needs_labels
        {
            return Some("leader".to_owned());
        }

        // Which nodes a role selects also depends on which of them have a fault.
        let is_role = selector != "any" && selector.parse::<NodeId>().is_err();
        if is_role && !needs_labels && action.roles.fault_ids.is_empty() {
            return None;
        }

        let mut names = Vec::new();
        for node in nodes {
            if action.roles.voters.contains(&node) {
                names.push(format!(
                    "{}@{}",
                    self.role_of(index, node),
                    self.label_of(node)
                ));
            } else {
                names.push(node.to_string());
            }
        }
        Some(names.join(","))
    }

    /// Returns true if one of the nodes has a label, or a later action can find it only by one.
    fn needs_labels(&self, index: usize, nodes: &[NodeId]) -> bool {
        let is_needed_by = |later: usize| {
            let mut hit = all_selected_nodes(&self.report.actions[later]).into_iter();
            hit.any(|node| nodes.contains(&node) && self.role_of(later, node) != "leader")
        };
        nodes.iter().any(|node| self.labeled.contains(node))
            || (index + 1..self.report.actions.len()).any(is_needed_by)
    }

    /// Returns the role by which a run can find a node, or the empty string if there is none.
    fn role_of(&self, index: usize, node: NodeId) -> &'static str {
        let action = &self.report.actions[index];
        if action.request.properties().is_undo || !action.roles.serving.contains(&node) {
            ""
        } else if action.roles.leader != Some(node) {
            "follower"
        } else if self.is_losing_leadership(index, node) {
            ""
        } else {
            "leader"
        }
    }

    /// Returns true if a node was paused or cut off while it led, and still is. A run may already
    /// have replaced it.
    fn is_losing_leadership(&self, index: usize, node: NodeId) -> bool {
        let active_ids = &self.report.actions[index].roles.fault_ids;
        let earlier = self.report.actions[..index].iter();
        let as_leader = earlier.filter(|action| action.roles.leader == Some(node));
        as_leader.flat_map(|action| &action.injected).any(|fault| {
            matches!(fault.what, FaultKind::Pause | FaultKind::Partition)
                && fault.nodes.contains(&node)
                && active_ids.contains(&fault.id)
        })
    }

    /// Returns a node's label: `A` to `Z`, then `AA` and so on.
    fn label_of(&mut self, node: NodeId) -> String {
        if !self.labeled.contains(&node) {
            self.labeled.push(node);
        }

        let position = self
            .labeled
            .iter()
            .take_while(|other| **other != node)
            .count();
        let labels = (1..)
            .flat_map(|length| ('A'..='Z').map(move |letter| letter.to_string().repeat(length)));
        let mut free = labels.filter(|label| !self.is_app(label));
        free.nth(position).expect("the labels are unbounded")
    }
}

/// Returns the nodes that a partition has cut off, if the lab has chosen them.
fn chosen_side(action: &LoggedAction) -> Option<&[NodeId]> {
    let FaultRequest::Partition(partition) = &action.request else {
        return None;
    };
    let kind = partition.words.first()?.as_str();
    let fault = action.injected.first()?;
    matches!(kind, "leader" | "majority" | "minority" | "halves").then_some(&fault.nodes)
}

/// Returns the nodes that one name or role has selected. `all` selects no particular node.
fn selected_nodes(action: &LoggedAction, selector: &str) -> Vec<NodeId> {
    if let Ok(node) = selector.parse() {
        return vec![node];
    }
    match (selector, action.selections.get(selector)) {
        ("all", _) => Vec::new(),
        (_, Some(nodes)) => nodes.clone(),
        ("leader", None) => Vec::from_iter(action.roles.leader),
        (_, None) => Vec::new(),
    }
}

fn all_selected_nodes(action: &LoggedAction) -> Vec<NodeId> {
    let mut nodes = chosen_side(action).unwrap_or_default().to_vec();
    for selector in action.request.clone().selectors_mut() {
        replace_names(selector, |name| {
            nodes.extend(selected_nodes(action, name));
            None
        });
    }
    nodes
}
