//! What a run's record describes: a scenario, a case of a sweep, or a running lab.

use serde::{Deserialize, Serialize};

/// The origin of a run. It is saved as the scenario's path, or as a placeholder in parentheses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunSource {
    /// A case of a sweep, which has no scenario and no workload.
    #[serde(rename = "(sweep)")]
    Sweep,
    /// The report of a running lab, which has no scenario and no verdict.
    #[serde(rename = "(running lab)")]
    RunningLab,
    /// The scenario with this path.
    #[serde(untagged)]
    Scenario(String),
}

impl Default for RunSource {
    fn default() -> Self {
        Self::Scenario(String::new())
    }
}

impl RunSource {
    /// Returns the path or the placeholder, as it is shown and saved.
    #[must_use]
    pub fn as_str(&self) -> &str {
        match self {
            Self::Sweep => "(sweep)",
            Self::RunningLab => "(running lab)",
            Self::Scenario(path) => path,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_saved_as_its_text() {
        let scenario = RunSource::Scenario("a/b.toml".to_owned());
        for source in [RunSource::Sweep, RunSource::RunningLab, scenario] {
            let saved = serde_json::to_value(&source).unwrap();
            assert_eq!(saved, source.as_str());
            assert_eq!(serde_json::from_value::<RunSource>(saved).unwrap(), source);
        }
    }
}
