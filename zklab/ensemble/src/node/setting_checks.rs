//! Validates a lab's settings with zkd's own parser.

use zkd_config::Config;
use zklab_base::error::LabError;

use super::secrets::conceal_setting;
use super::tls::NodeEntries;

use super::settings::{Settings, lines_of};

impl Settings {
    /// Like [`Self::validate_with_tick`], for a `tickTime` of 2 s.
    ///
    /// # Errors
    /// Fails if a server would not start with these entries.
    pub fn validate(&self) -> Result<Vec<String>, LabError> {
        self.validate_with_tick(2000)
    }

    /// Validates the `zoo.cfg` entries with zkd's parser and returns its warnings. The defaults of
    /// several settings depend on the lab's `tickTime`.
    ///
    /// # Errors
    /// Fails if a server would not start with these entries.
    pub(crate) fn validate_with_tick(&self, tick_ms: u64) -> Result<Vec<String>, LabError> {
        // Start with the mandatory keys. Only warnings about later lines are returned.
        let mut text = format!("tickTime={tick_ms}\ndataDir=/data\nclientPort=2181\n");
        let base_lines = text.lines().count();
        let mut entries = self.config.clone();
        NodeEntries::new(&mut entries, &self.jvm.join(" ")).assume_stores();
        text.push_str(&lines_of(&entries));
        match Config::parse_with_extra(&text, "zoo.cfg", self.flag_properties()) {
            Ok(parsed) => Ok((parsed.warnings)
                .into_iter()
                .filter(|warning| warning.place.line.is_some_and(|line| line > base_lines))
                .map(|warning| warning.what)
                .collect()),
            Err(error) => {
                let problems = error.problems.iter().map(|problem| {
                    let key = problem.key.as_deref().unwrap_or("zoo.cfg");
                    let value = problem.value.as_ref().map(|value| format!("={value}"));
                    let entry = conceal_setting(&format!("{key}{}", value.unwrap_or_default()));
                    format!("{entry}: {}", problem.what)
                });
                Err(LabError::usage(problems.collect::<Vec<_>>().join("; "))
                    .hint("zkd rejects this setting; nothing was changed"))
            }
        }
    }

    /// Returns the warnings for zkd or for Apache ZooKeeper. Fails if zkd would not start.
    pub(crate) fn warnings_for(&self, is_zkd: bool, tick_ms: u64) -> Result<Vec<String>, LabError> {
        if !is_zkd {
            return Ok(self.warnings_for_apache(tick_ms));
        }

        let warnings = self.validate_with_tick(tick_ms)?;
        self.check_omitted_for_zkd(tick_ms)?;
        Ok(warnings)
    }

    /// Returns the warnings that also hold for Apache ZooKeeper: those about keys that neither
    /// server knows. Each entry is parsed alone, so that one that zkd rejects hides no other.
    pub(crate) fn warnings_for_apache(&self, tick_ms: u64) -> Vec<String> {
        let warnings_of = |entry: &(String, String)| {
            let alone = Self {
                config: vec![entry.clone()],
                ..Self::default()
            };
            alone.validate_with_tick(tick_ms).unwrap_or_default()
        };
        let warnings = self.config.iter().flat_map(warnings_of);
        Vec::from_iter(warnings.filter(|warning| warning.starts_with("unknown key ")))
    }
}
