//! Old method and constant names of the types in `ensemble`.

use super::*;

#[doc(hidden)]
impl App {
    forward!(view => state_snapshot(&self) -> crate::ensemble::apps::AppState);
}

#[doc(hidden)]
impl Ensemble {
    forward!(guest => client_slot(&self, name: &str) -> Option<usize>);
    forward!(name_at => slot_name(&self, place: usize) -> String);
    forward!(async app_gone => wait_for_app_exit(
        &self, app: &App, timeout: Duration
    ) -> Result<(), LabError>);
    forward!(fault_happened => record_instant_fault(&self, at_us: u64, fault: &Fault));
    forward!(fault_shrunk => set_fault_links(&self, at_us: u64, id: &str, links: Vec<String>));
    forward!(fault_reworded => set_fault_description(&self, at_us: u64, id: &str, words: &str));
    forward!(standing => active_faults(&self) -> Vec<Fault>);
    pub fn standing_on(&self, node: NodeId, is_meant: impl Fn(FaultKind) -> bool) -> Vec<Fault> {
        self.active_faults_on(node, is_meant)
    }
    forward!(places => slots(&self) -> Vec<usize>);
    forward!(has => has_node(&self, id: NodeId) -> bool);
    forward!(join => add_node(&self, node: NodeSpec));
    forward!(leave => remove_node(&self, id: NodeId));
    pub async fn until(&self, deadline: Instant, condition: impl Fn(&Self) -> bool) -> bool {
        self.wait_until(deadline, condition).await
    }
    forward!(describe => write_zoo_cfgs(&self) -> Result<(), LabError>);
    forward!(async gone => wait_for_exit(
        &self, id: NodeId, timeout: Duration
    ) -> Result<(), LabError>);
    forward!(async end_all => stop_all(&self, gently: bool) -> Result<(), LabError>);
    forward!(fault_on => register_active_fault(&self, at_us: u64, fault: Fault));
    forward!(fault_off => mark_fault_healed(&self, at_us: u64, id: &str) -> Option<Fault>);
    forward!(is_dynamic => uses_reconfig(&self) -> bool);
    forward!(views => reported_states(&self) -> Vec<(NodeId, crate::ensemble::ReportedState)>);
    forward!(view => reported_state(&self, id: NodeId) -> crate::ensemble::ReportedState);
    forward!(set_server => set_server_program(&self, id: NodeId, server: crate::node::ServerKind));
}

#[doc(hidden)]
impl EventLog {
    forward!(tip => last_seq(&self) -> u64);
    forward!(now => elapsed_us(&self) -> u64);
}

#[doc(hidden)]
impl Fault {
    forward!(shown => table_label(&self) -> String);
}

#[doc(hidden)]
impl NodeStatus {
    forward!(leads => is_leader(&self) -> bool);
}

#[doc(hidden)]
impl Status {
    forward!(advice => recovery_hint(&self) -> Option<String>);
}
