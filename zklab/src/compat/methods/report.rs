//! Old method and constant names of the types in `report`.

use super::*;

#[doc(hidden)]
impl BenchReport {
    forward!(complaints => problems(&self) -> Vec<String>);
    forward!(disturbance => busy_host_warning(&self) -> Option<String>);
    forward!(set_floor => set_baseline(&mut self, floor: crate::report::bench::ComparedServer));
    forward!(advantage => first_server_advantage(&self, kind: &Metric) -> Option<MinMedianMax>);
}

#[doc(hidden)]
impl Colorizer {
    forward!(states => color_state_names(self, line: &str) -> String);
}

#[doc(hidden)]
impl FaultSpan {
    forward!(hits => affects(&self, node: &str) -> bool);
}

#[doc(hidden)]
impl Metric {
    forward!(more => higher_is_better(self) -> Self);
    forward!(aside => exclude_from_comparison(self) -> Self);
}

#[doc(hidden)]
impl MinMedianMax {
    forward!(times => format_ratio(&self) -> String);
    forward!(median_times => format_median_ratio(&self) -> String);
    forward!(verdict => format_advantage(&self) -> String);
}

#[doc(hidden)]
impl NodeDisplayState {
    forward!(word => as_str(self) -> &'static str);
    forward!(meaning => description(self) -> &'static str);
}

#[doc(hidden)]
impl Printer {
    forward!(folded => wrap(&self, text: &str, indent: usize) -> String);
    forward!(doing => print_verbose(&self, text: &str));
    forward!(aside => stderr_line(&self, text: &str));
    forward!(paint_aside => stderr_colorizer(&self) -> Colorizer);
    forward!(failure => error(&self, failure: &LabError));
}

#[doc(hidden)]
impl Progress {
    forward!(say => set_message(&self, text: &str));
    forward!(step => advance(&self, text: &str));
    forward!(line_with => suspend_while(&self, print: impl FnOnce()));
}

#[doc(hidden)]
impl RowKind {
    forward!(word => as_str(self) -> &'static str);
}

#[doc(hidden)]
impl RunTimeline {
    forward!(standing => active_faults(&self, t_us: u64) -> impl Iterator<Item = &FaultSpan>);
    forward!(first_fault => first_fault_us(&self) -> Option<u64>);
}

#[doc(hidden)]
impl Unit {
    forward!(text => format(self, value: f64) -> String);
}

#[doc(hidden)]
impl crate::report::bench::ComparedServer {
    forward!(spread => min_median_max(&self, key: &str) -> Option<MinMedianMax>);
}

#[doc(hidden)]
impl crate::report::run::WitnessEntry {
    forward!(span => format_time_span(&self) -> String);
}
