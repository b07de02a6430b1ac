//! Old method and constant names of the types in `scenario`.

use super::*;

#[doc(hidden)]
impl Case {
    forward!(leave => clean_up(&self));
    forward!(not_done => skipped_record(&self, why: &str) -> RunRecord);
}

#[doc(hidden)]
impl ExistingLab {
    forward!(of => inspect(name: &str) -> Result<Self, LabError>);
    forward!(fit => adapt_scenario(&self, scenario: &mut Scenario));
    forward!(allows => check_support(&self, plan: &Plan) -> Result<(), LabError>);
    forward!(leave => restore(&self) -> Result<(), LabError>);
}

#[doc(hidden)]
impl Expectations {
    forward!(of => for_server(&self, is_apache: bool) -> Self);
}

#[doc(hidden)]
impl LoadSeries {
    forward!(columns => buckets(&self, width_us: u64, end_us: u64) -> Vec<TimeBucket>);
    forward!(gaps => longest_write_gaps(
        &self, min_us: u64, max_count: usize, longest_us: u64
    ) -> Vec<crate::scenario::artifacts::load_series::WriteGap>);
}

#[doc(hidden)]
impl Plan {
    forward!(of => from_scenario(scenario: &Scenario, seed: HexSeed) -> Result<Self, LabError>);
    forward!(total => total_nodes(&self) -> u8);
    forward!(watched => intercept_mode(&self) -> InterceptMode);
    forward!(needs_links => first_step_needing_links(&self) -> Option<&PlannedStep>);
    forward!(needs_disks => step_needing_disk_intercept(&self) -> Option<&PlannedStep>);
    forward!(needs_clocks => first_step_skewing_clock(&self) -> Option<&PlannedStep>);
    forward!(leaves_faults => may_leave_faults(&self) -> bool);
}

#[doc(hidden)]
impl PlannedStep {
    forward!(deed => parse_action(&self, nodes: u8) -> Result<Option<ParsedStep>, LabError>);
    forward!(program => exec_command(&self) -> Option<&str>);
}

#[doc(hidden)]
impl RecordedEvent {
    forward!(of => from_json(value: Value) -> Self);
    forward!(names => name_list_field(&self, key: &str) -> Vec<String>);
}

#[doc(hidden)]
impl RunDir {
    forward!(json => write_json(
        &self, name: &str, value: &impl serde::Serialize
    ) -> Result<(), LabError>);
    pub fn lines<T: serde::Serialize>(
        &self,
        name: &str,
        values: impl IntoIterator<Item = T>,
    ) -> Result<(), LabError> {
        self.write_ndjson(name, values)
    }
}

#[doc(hidden)]
impl RunJson {
    forward!(of => from_json(value: &Value) -> Self);
    forward!(broken => failed_checks(&self) -> Vec<&CheckResult>);
    forward!(failed_check => root_failed_check(&self) -> Option<&CheckResult>);
}

#[doc(hidden)]
impl RunOutcome {
    forward!(of => from_name(word: &str) -> Self);
    forward!(word => as_str(self) -> &'static str);
}

#[doc(hidden)]
impl crate::scenario::HostMonitor {
    forward!(mark => start_interval(&self) -> crate::scenario::runner::host_monitor::IntervalStart);
    forward!(since => reading_since(
        &self, mark: crate::scenario::runner::host_monitor::IntervalStart
    ) -> crate::scenario::runner::host_monitor::HostReading);
}

#[doc(hidden)]
impl crate::scenario::Verdict {
    forward!(rank => exit_precedence(self) -> u8);
}

#[doc(hidden)]
impl crate::scenario::artifacts::read::RunData {
    forward!(gaps => longest_write_gaps(
        &self, min_us: u64, max_count: usize
    ) -> Vec<crate::scenario::artifacts::load_series::WriteGap>);
}
