//! The scenarios inside this program, so that they can be carried out anywhere. `zklab/scenarios` leads to their files in
//! `configs`.

/// A scenario of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shipped {
    /// Its name: that of its file without the ending.
    pub name: &'static str,
    /// Its file.
    pub text: &'static str,
}

macro_rules! shipped {
    ($($name:literal)*) => {
        /// All of them, by name.
        pub const SHIPPED: &[Shipped] = &[$(Shipped {
            name: $name,
            text: include_str!(concat!("../../scenarios/", $name, ".toml")),
        }),*];
    };
}

shipped! {
    "bridge" "clean" "flapping-link" "full-disk" "half-proposed" "isolated-leader" "leader-kill-loop" "members"
    "minority-pause" "one-way-leader" "power-cut" "ring" "rolling-restart" "swarm" "wan3" "whole-ensemble" "wrong-clocks"
}

/// The one of this name.
#[must_use]
pub fn called(name: &str) -> Option<Shipped> {
    SHIPPED.iter().copied().find(|one| one.name == name)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn every_file_is_inside() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
        let files = std::fs::read_dir(dir).unwrap();
        let mut files: Vec<String> = files
            .map(|file| file.unwrap().file_name().into_string().unwrap())
            // Those need the program that lies beside them.
            .filter(|name| name != "apache")
            .collect();
        files.sort();
        let inside: Vec<String> = SHIPPED
            .iter()
            .map(|one| format!("{}.toml", one.name))
            .collect();
        assert_eq!(inside, files);
    }
}
