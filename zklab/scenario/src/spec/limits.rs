//! The part of a scenario that a verdict depends on.

use std::path::Path;

use zklab_base::error::LabError;

use super::expect::{self, EnabledChecks, Expectations};
use super::{FinalCondition, KEYS, Section, SourceFile, final_table};

/// The limits and the checks of a scenario.
#[derive(Clone, Debug)]
pub(crate) struct ScenarioLimits {
    pub(crate) expect: Expectations,
    pub(crate) check: EnabledChecks,
    pub(crate) then: Vec<FinalCondition>,
}

impl ScenarioLimits {
    /// Reads only the tables `expect`, `check` and `final`. The others can name files that exist only
    /// on the host of the run.
    pub(crate) fn open(path: &Path) -> Result<Self, LabError> {
        let name = path.display().to_string();
        let bytes = std::fs::read(path)
            .map_err(|error| LabError::usage(format!("cannot read {name}: {error}")))?;
        Self::parse(&name, &bytes)
    }

    /// Like [`Self::open`], for the contents of the file `name`.
    pub(crate) fn parse(name: &str, bytes: &[u8]) -> Result<Self, LabError> {
        let source = &SourceFile::decode(name, bytes)?;
        let table = source.parse()?;
        let top = Section::new(source, &table, 0, "a scenario", &KEYS)?;
        Ok(Self {
            expect: expect::parse_expectations(top.get("expect"))?,
            check: expect::parse_checks(top.get("check"))?,
            then: final_table::parse_final(&top, u8::MAX)?.then,
        })
    }
}

impl FinalCondition {
    /// Returns the name and the time limit in microseconds, if the step has a limit.
    pub(crate) fn limit(&self) -> Option<(&'static str, u64)> {
        match *self {
            Self::CoreServes(us) => Some(("core serves", us)),
            Self::AllServe(us) => Some(("all serve", us)),
            Self::DigestEqual(us) => Some(("digest equal", us)),
            Self::HealAll | Self::Reload => None,
        }
    }
}
