//! What a user wants of the servers beside what the lab needs: lines of `zoo.cfg`, variables of their environment, options
//! of their Java machines.
//!
//! Law kept here: what is set reaches the servers as it was typed, or is refused with the option that does the same. A
//! port that is opened by a setting is opened at the node's own address, so that nodes do not collide and nobody outside
//! reaches them.

use serde::{Deserialize, Serialize};
use zkd::config::Config;

use super::SERVER_JVMFLAGS;
use crate::failure::Failure;

/// Settings for every server of a lab, in the order in which they were given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Keys of `zoo.cfg` and their values.
    pub config: Vec<(String, String)>,
    /// Variables of their environment.
    pub env: Vec<(String, String)>,
    /// Options of their Java machines, beside those of [`SERVER_JVMFLAGS`].
    pub jvm: Vec<String>,
}

const LIST: &str = "use --nodes, --observers, `zklab add` or `zklab rm` to change the server list";
const ADDRESS: &str = "each server has its own address and a fixed port; see `zklab env`";

/// What only the lab can set, and how it is asked for that.
const OWN: [(&str, &str); 8] = [
    (
        "tickTime",
        "use --tick, because zklab derives its timeouts from it",
    ),
    (
        "dataDir",
        "each server has its own directory; use --data for the location and --from for the \
         initial contents",
    ),
    (
        "dataLogDir",
        "disk faults need the transaction logs next to the snapshots; use --data for the location",
    ),
    ("clientPort", ADDRESS),
    ("clientPortAddress", ADDRESS),
    ("peerType", LIST),
    ("standaloneEnabled", LIST),
    ("dynamicConfigFile", LIST),
];
/// What keys of the list of servers begin with.
const OF_LIST: [&str; 3] = ["server.", "group.", "weight."];

/// Keys that open a port, and the key of the address it is opened at: without that it is every address.
const LISTENING: [(&str, &str); 4] = [
    ("admin.enableServer", "admin.serverAddress"),
    ("metricsProvider.className", "metricsProvider.httpHost"),
    ("metricsProvider.httpPort", "metricsProvider.httpHost"),
    ("secureClientPort", "secureClientPortAddress"),
];

/// Reads `jute.maxbuffer=4194304`.
///
/// # Errors
/// If it is not of this form, or the key is the lab's own.
pub fn setting(text: &str) -> Result<(String, String), String> {
    let (key, value) = text
        .split_once('=')
        .map(|(key, value)| (key.trim(), value.trim()))
        .filter(|(key, _)| !key.is_empty() && !key.contains([' ', '\t', ':', '#', '!', '\n']))
        .ok_or_else(|| format!("{text:?} is not of the form key=value, as in zoo.cfg"))?;
    if value.contains(['\n', '\r']) || value.ends_with('\\') {
        return Err(format!(
            "the value of {key} must fit on one line of zoo.cfg"
        ));
    }
    let bare = key.strip_prefix("zookeeper.").unwrap_or(key);
    let own = OWN.iter().find(|(own, _)| *own == bare);
    let of_list = OF_LIST.iter().any(|prefix| bare.starts_with(prefix));
    match own.map(|(_, why)| *why).or(of_list.then_some(LIST)) {
        Some(why) => Err(format!("{key} is managed by zklab: {why}")),
        None => Ok((key.to_owned(), value.to_owned())),
    }
}

/// Reads `TZ=UTC`.
///
/// # Errors
/// If it is not of this form.
pub fn variable(text: &str) -> Result<(String, String), String> {
    text.split_once('=')
        .filter(|(name, value)| {
            !name.trim().is_empty() && !name.contains('\0') && !value.contains('\0')
        })
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .ok_or_else(|| format!("{text:?} is not of the form NAME=VALUE"))
}

impl Settings {
    /// What zkd thinks of the lines of `zoo.cfg`; empty is nothing.
    ///
    /// # Errors
    /// If a server would not begin with them.
    pub fn judge(&self) -> Result<Vec<String>, Failure> {
        // What every configuration has to have; complaints are about what follows.
        let mut text = "tickTime=2000\ndataDir=/data\nclientPort=2181\n".to_owned();
        let known = text.lines().count();
        for (key, value) in &self.config {
            text.push_str(&format!("{key}={value}\n"));
        }
        match Config::parse(&text, "zoo.cfg") {
            Ok((_, warnings)) => Ok(warnings
                .into_iter()
                .filter(|warning| warning.place.line.is_some_and(|line| line > known))
                .map(|warning| warning.what)
                .collect()),
            Err(error) => {
                let problems = error.problems.iter().map(|problem| {
                    let key = problem.key.as_deref().unwrap_or("zoo.cfg");
                    let value = problem.value.as_ref().map(|value| format!("={value}"));
                    format!("{key}{}: {}", value.unwrap_or_default(), problem.what)
                });
                Err(Failure::usage(problems.collect::<Vec<_>>().join("; "))
                    .hint("zkd rejects this --set value; nothing was changed"))
            }
        }
    }

    /// What they say of `reconfigEnabled`, if anything.
    #[must_use]
    pub fn reconfig_enabled(&self) -> Option<bool> {
        let (_, value) = self
            .config
            .iter()
            .rfind(|(key, _)| key == "reconfigEnabled")?;
        Some(value.eq_ignore_ascii_case("true"))
    }

    /// Whether they leave the scheme `digest` and its super user to the lab.
    #[must_use]
    pub fn leave_super_user(&self) -> bool {
        let keys = self.config.iter().map(|(key, _)| key.clone());
        let mut said = keys.chain(self.jvm.clone()).chain(self.jvm_flags());
        !said.any(|text| text.contains("DigestAuthenticationProvider"))
    }

    /// Puts them into the lines of a node's configuration: what is there already gets another value.
    pub(super) fn apply(&self, lines: &mut Vec<(String, String)>, address: &str) {
        let mut put =
            |key: &str, value: &str| match lines.iter_mut().find(|(known, _)| known == key) {
                Some((_, old)) => value.clone_into(old),
                None => lines.push((key.to_owned(), value.to_owned())),
            };
        for (opens, at) in LISTENING {
            if self.config.iter().any(|(key, _)| key == opens) {
                put(at, address);
            }
        }
        for (key, value) in &self.config {
            put(key, value);
        }
    }

    /// What the environment of the servers has under [`SERVER_JVMFLAGS`], if it is set for them or for this process.
    pub(super) fn jvm_flags(&self) -> Option<String> {
        let own = self
            .env
            .iter()
            .rev()
            .find(|(name, _)| name == SERVER_JVMFLAGS);
        own.map(|(_, value)| value.clone())
            .or_else(|| std::env::var(SERVER_JVMFLAGS).ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_the_labs_own_is_refused_with_the_way_there() {
        for (text, way) in [
            ("tickTime=500", "--tick"),
            ("dataDir=/x", "--data"),
            ("zookeeper.clientPort=1", "zklab env"),
            ("server.4=host:1:2", "zklab add"),
            ("weight.1=2", "--nodes"),
        ] {
            let why = setting(text).unwrap_err();
            assert!(why.contains(way), "{why}");
        }
        for wrong in ["", "=1", "snapCount", "a b=1", "a=1\nserver.1=x", "a=1\\"] {
            assert!(setting(wrong).is_err(), "{wrong:?}");
        }
        let pair = |key: &str, value: &str| Ok((key.to_owned(), value.to_owned()));
        assert_eq!(setting("superDigest=a:b="), pair("superDigest", "a:b="));
        assert_eq!(variable("A= x "), pair("A", " x "));
        assert!(variable("A").is_err() && variable("=x").is_err());
    }

    #[test]
    fn zkd_is_asked_before_anything_is_made() {
        let of = |key: &str, value: &str| Settings {
            config: vec![(key.to_owned(), value.to_owned())],
            ..Settings::default()
        };
        assert_eq!(of("snapCount", "1000").judge(), Ok(Vec::new()));
        let failure = of("initLimit", "many").judge().unwrap_err();
        assert!(failure.cause.starts_with("initLimit=many: "), "{failure}");
        let told = of("snapCuont", "1000").judge().unwrap();
        assert!(told[0].contains("snapCount"), "{told:?}");
    }

    #[test]
    fn a_port_that_is_opened_is_opened_at_the_nodes_address() {
        let settings = Settings {
            config: vec![
                ("admin.enableServer".to_owned(), "true".to_owned()),
                ("initLimit".to_owned(), "20".to_owned()),
            ],
            ..Settings::default()
        };
        let mut lines = vec![
            ("initLimit".to_owned(), "10".to_owned()),
            ("admin.enableServer".to_owned(), "false".to_owned()),
        ];
        settings.apply(&mut lines, "127.0.1.3");
        let text: Vec<String> = lines
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        assert_eq!(
            text,
            [
                "initLimit=20",
                "admin.enableServer=true",
                "admin.serverAddress=127.0.1.3"
            ]
        );
    }
}
