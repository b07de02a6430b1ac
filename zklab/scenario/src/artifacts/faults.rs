//! Reads the faults of a run, without parsing its other events.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use zklab_account::fault_periods::FaultPeriods;
use zklab_base::event::LabEvent;

/// Returns the periods of the faults in the events of a run directory. A sweep's case has none.
pub fn read_fault_periods(dir: &Path) -> FaultPeriods {
    let file = File::open(dir.join("events.ndjson")).into_iter();
    let lines = file.flat_map(|file| BufReader::new(file).lines().map_while(Result::ok));
    let events: Vec<LabEvent> = lines
        .filter(|line| line.contains("\"fault.o"))
        .filter_map(|line| serde_json::from_str(&line).ok())
        .collect();

    FaultPeriods::of(&events)
}
