//! Old names of released public methods and constants. Each forwards to the current name.

mod scenario;

use serde_json::Value;
use zkd_proto::forward;

use crate::disk::InterceptMode;
use crate::error::LabError;
use crate::fault::registry::ParsedStep;
use crate::scenario::artifacts::load_series::{LoadSeries, TimeBucket};
use crate::scenario::artifacts::read::{RecordedEvent, RunJson, RunOutcome};
use crate::scenario::plan::PlannedStep;
use crate::scenario::spec::expect::Expectations;
use crate::scenario::{Case, CheckResult, ExistingLab, Plan, RunDir, RunRecord, Scenario};
use crate::supervisor::protocol::HexSeed;
