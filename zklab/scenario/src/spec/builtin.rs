//! The built-in scenarios, which are embedded in the binary. `zklab/scenario/scenarios` links to
//! their files in `configs`.

/// A scenario that is embedded in the binary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BuiltinScenario {
    /// The scenario's file name without its extension.
    pub name: &'static str,
    /// The contents of the file.
    pub text: &'static str,
}

macro_rules! shipped {
    ($($name:literal)*) => {
        /// All built-in scenarios, sorted by name.
        pub(crate) const SHIPPED: &[BuiltinScenario] = &[$(BuiltinScenario {
            name: $name,
            text: include_str!(concat!("../../scenarios/", $name, ".toml")),
        }),*];
    };
}

shipped! {
    "all-disks-full" "bridge" "clean" "damaged-disk" "deposed-leader" "enable-quorum-tls"
    "flapping-link" "full-disk" "half-proposed" "isolated-leader" "leader-kill-loop" "members"
    "minority-pause" "one-way-leader" "partial-failure" "power-cut" "replace-disk"
    "replace-disk-worst" "ring" "rolling-restart" "swarm" "transient-failure" "upgrade" "wan3"
    "whole-ensemble" "write-burst" "wrong-clocks"
}

/// Returns the built-in scenario with this name.
#[must_use]
pub(crate) fn by_name(name: &str) -> Option<BuiltinScenario> {
    SHIPPED.iter().copied().find(|one| one.name == name)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn every_scenario_file_is_built_in() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
        let files = std::fs::read_dir(dir).unwrap();
        let mut files: Vec<String> = files
            .map(|file| file.unwrap().file_name().into_string().unwrap())
            // The scenarios in `apache` need a program from their directory, so they are not
            // embedded.
            .filter(|name| name != "apache")
            .collect();
        files.sort_by_key(|name| name.replace(".toml", ""));
        let built_in: Vec<String> = SHIPPED
            .iter()
            .map(|one| format!("{}.toml", one.name))
            .collect();
        assert_eq!(built_in, files);
    }
}
