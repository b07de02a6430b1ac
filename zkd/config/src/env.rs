//! Settings from environment variables: JVM flags, and the variables of the official image.
//!
//! Invariant: callers pass in the values; this module never reads the environment. Counterpart:
//! `zkServer.sh`, and `docker-entrypoint.sh` of the image.

use std::collections::BTreeMap;

use crate::error::{ConfigError, SourceLocation};
use crate::properties::{self, Property};
use crate::unknown_keys::{self, KeyScope};
use crate::{secrets, settings};

/// Variables whose flags `zkServer.sh` passes to the JVM, in order. Of two equal flags, the later
/// one applies.
const JVM_FLAG_VARIABLES: [&str; 2] = ["SERVER_JVMFLAGS", "JVMFLAGS"];

/// Variables of the official image: name, `zoo.cfg` key and default value, if there is one.
const IMAGE_VARIABLES: [(&str, &str, &str); 10] = [
    ("ZOO_DATA_DIR", "dataDir", "/data"),
    ("ZOO_DATA_LOG_DIR", "dataLogDir", "/datalog"),
    ("ZOO_TICK_TIME", "tickTime", "2000"),
    ("ZOO_INIT_LIMIT", "initLimit", "5"),
    ("ZOO_SYNC_LIMIT", "syncLimit", "2"),
    (
        "ZOO_AUTOPURGE_SNAPRETAINCOUNT",
        "autopurge.snapRetainCount",
        "3",
    ),
    ("ZOO_AUTOPURGE_PURGEINTERVAL", "autopurge.purgeInterval", ""),
    ("ZOO_MAX_CLIENT_CNXNS", "maxClientCnxns", "60"),
    ("ZOO_STANDALONE_ENABLED", "standaloneEnabled", "true"),
    ("ZOO_ADMINSERVER_ENABLED", "admin.enableServer", "false"),
];
/// Variable with the space-separated `server.N` lines.
pub(crate) const SERVERS_VAR: &str = "ZOO_SERVERS";
/// The image's default for `ZOO_SERVERS`.
const DEFAULT_SERVERS: &str = "server.1=localhost:2888:3888;2181";
/// Variable with the enabled four-letter words.
const WHITELIST_VAR: &str = "ZOO_4LW_COMMANDS_WHITELIST";
/// Variable with extra space-separated `zoo.cfg` lines.
pub(crate) const CFG_EXTRA_VAR: &str = "ZOO_CFG_EXTRA";
/// Variable with this server's id.
const MY_ID_VAR: &str = "ZOO_MY_ID";
/// Variable with the directory that contains the image's `zoo.cfg`.
const CONF_DIR_VAR: &str = "ZOO_CONF_DIR";

/// Function that looks up an environment variable.
pub type EnvLookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns true if the official image turns the variable `name` into one key of `zoo.cfg`.
pub(crate) fn is_image_setting(name: &str) -> bool {
    name == WHITELIST_VAR || IMAGE_VARIABLES.iter().any(|it| it.0 == name)
}

/// Returns true if `property` is a variable of the official image that has its default value.
pub(crate) fn is_image_default(property: &Property) -> bool {
    let mut variables = IMAGE_VARIABLES.iter();
    match variables.find(|it| it.0 == property.place.name) {
        // Only the image enables the admin server by default.
        Some((_, "admin.enableServer", _)) => property.value == "true",
        Some((_, _, default)) => property.value == *default,
        None => false,
    }
}

/// Returns the `-D` flags in `SERVER_JVMFLAGS` and `JVMFLAGS`, in the order in which the JVM reads
/// them.
#[must_use]
pub fn jvm_flags(variables: EnvLookup<'_>) -> Vec<Property> {
    let texts = JVM_FLAG_VARIABLES.map(|name| (name, variables(name).unwrap_or_default()));
    let flags = texts.iter().map(|(name, text)| split_flags(name, text));
    flags.collect::<Vec<_>>().concat()
}

/// Returns the flags that `zkCli.sh` passes to the JVM. Of two equal flags, the later one applies.
pub fn client_flags(variables: EnvLookup<'_>) -> Vec<Property> {
    let names = ["CLIENT_JVMFLAGS", "JVMFLAGS"].into_iter();
    let flags = names.flat_map(|name| split_flags(name, &variables(name).unwrap_or_default()));
    flags.collect()
}

/// Returns the system properties that `flags` and the text of a `zoo.cfg` define in Apache.
pub fn system_properties(flags: &[Property], zoo_cfg: &str) -> BTreeMap<String, String> {
    let lines = properties::parse(zoo_cfg, "").unwrap_or_default();
    let entries = flags.iter().chain(&lines).map(|property| {
        let prefix = if property.is_jvm_flag {
            ""
        } else {
            "zookeeper."
        };
        (format!("{prefix}{}", property.key), property.value.clone())
    });
    entries.collect()
}

/// Returns the `-Dkey=value` flags in the value of a variable, split as the shell splits it.
pub(crate) fn split_flags(variable: &str, text: &str) -> Vec<Property> {
    let arguments = text.split_ascii_whitespace();
    let flags = arguments
        .filter_map(|argument| parse_jvm_flag(argument, SourceLocation::without_line(variable)));
    flags.collect()
}

/// Parses one argument of `java`; `None` if it is not a `-D` flag. Messages quote the flags that
/// zkd reads, so a secret that a typo has moved into their key or value is concealed.
pub(crate) fn parse_jvm_flag(argument: &str, place: SourceLocation) -> Option<Property> {
    let parse = |argument: &str| {
        let flag = argument.strip_prefix("-D")?;
        let (key, value) = flag.split_once('=').unwrap_or((flag, ""));
        Some(Property {
            place: place.clone(),
            key: key.to_owned(),
            value: value.to_owned(),
            is_jvm_flag: true,
        })
    };
    let flag = parse(argument)?;
    let is_foreign = unknown_keys::classify(&flag) == KeyScope::NotForZooKeeper;
    if is_foreign && crate::unsupported::is_ignored(&flag) && !flag.key.starts_with("zookeeper.") {
        return Some(flag);
    }

    // The value of a well-formed secret is needed, and messages omit it.
    let concealed = parse(&secrets::conceal_arguments(&[argument])[0])?;
    let is_secret = concealed.key == flag.key && settings::is_secret(&flag.key);
    Some(if is_secret { flag } else { concealed })
}

/// Server configuration from the environment variables of the official container image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerEnvConfig {
    /// Directory of the image's `zoo.cfg`. If that file exists, it takes precedence over the
    /// variables.
    pub folder: String,
    /// Settings to use if `zoo.cfg` does not exist.
    pub properties: Vec<Property>,
    /// Contents for `myid`, if that file is missing.
    pub my_id: String,
}

impl ContainerEnvConfig {
    /// Reads the image's variables. Returns `None` if none of them is set.
    ///
    /// # Errors
    /// Fails on an invalid escape sequence.
    pub fn from_env(variables: EnvLookup<'_>) -> Result<Option<Self>, ConfigError> {
        let get = |name| variables(name).filter(|value| !value.trim().is_empty());
        let names = IMAGE_VARIABLES.iter().map(|(name, _, _)| *name);
        let mut names = names.chain([
            SERVERS_VAR,
            WHITELIST_VAR,
            CFG_EXTRA_VAR,
            MY_ID_VAR,
            CONF_DIR_VAR,
        ]);
        if names.all(|name| variables(name).is_none()) {
            return Ok(None);
        }

        let mut found = Vec::new();
        for (name, key, default) in IMAGE_VARIABLES {
            let value = get(name).unwrap_or_else(|| default.to_owned());
            if value.is_empty() {
                continue;
            }
            found.push(Property {
                place: SourceLocation::without_line(name),
                key: key.to_owned(),
                value,
                is_jvm_flag: false,
            });
        }

        let servers = get(SERVERS_VAR).unwrap_or_else(|| DEFAULT_SERVERS.to_owned());
        let whitelist = get(WHITELIST_VAR).map(|words| format!("4lw.commands.whitelist={words}"));
        let extra = get(CFG_EXTRA_VAR).unwrap_or_default();
        let lines = servers
            .split_ascii_whitespace()
            .map(|line| (SERVERS_VAR, line));
        let lines = lines
            .chain(whitelist.iter().map(|line| (WHITELIST_VAR, line.as_str())))
            .chain(
                extra
                    .split_ascii_whitespace()
                    .map(|line| (CFG_EXTRA_VAR, line)),
            );
        for (name, line) in lines {
            let properties = properties::parse(line, name).map_err(|problem| ConfigError {
                problems: vec![problem],
            })?;
            found.extend(properties.into_iter().map(|property| Property {
                place: SourceLocation::without_line(name),
                ..property
            }));
        }

        Ok(Some(Self {
            folder: get(CONF_DIR_VAR).unwrap_or_else(|| "/conf".to_owned()),
            properties: found,
            my_id: get(MY_ID_VAR).unwrap_or_else(|| "1".to_owned()),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(properties: &[Property]) -> Vec<String> {
        let pairs = properties.iter();
        pairs.map(|p| format!("{}={}", p.key, p.value)).collect()
    }

    #[test]
    fn reads_both_flag_variables_in_order() {
        let variables = |name: &str| match name {
            "SERVER_JVMFLAGS" => Some("-Xmx1g -Djute.maxbuffer=5 -Dx".to_owned()),
            "JVMFLAGS" => Some(" -Djute.maxbuffer=6\t-Dzookeeper.a=b=c ".to_owned()),
            _ => None,
        };
        let flags = jvm_flags(&variables);
        assert_eq!(
            pairs(&flags),
            [
                "jute.maxbuffer=5",
                "x=",
                "jute.maxbuffer=6",
                "zookeeper.a=b=c"
            ]
        );
        assert_eq!(flags[2].place.to_string(), "JVMFLAGS");
        assert_eq!(jvm_flags(&|_| None), []);
    }

    #[test]
    fn flags_of_a_single_script() {
        let text = "# JVMFLAGS=-Dcomment=1\nexport SERVER_JVMFLAGS=\"-Da=1 $SERVER_JVMFLAGS\"\n\
                    JVMFLAGS='-Db=2 -Dc=$HOME'\nOTHER=-Dd=4\n";
        let flags = crate::script_flags("conf/java.env", text);
        assert_eq!(pairs(&flags), ["a=1", "b=2", "c=$HOME"]);
        assert_eq!(flags[1].place.to_string(), "conf/java.env:3");
    }

    #[test]
    fn reads_container_image_variables() {
        assert_eq!(ContainerEnvConfig::from_env(&|_| None), Ok(None));
        let image = ContainerEnvConfig::from_env(&|name| match name {
            "ZOO_MY_ID" => Some("2".to_owned()),
            "ZOO_SERVERS" => Some("server.1=a:1:2;3 server.2=b:1:2;3".to_owned()),
            "ZOO_CFG_EXTRA" => Some("snapCount=7 jute.maxbuffer=8".to_owned()),
            "ZOO_TICK_TIME" => Some(String::new()),
            "ZOO_INIT_LIMIT" => Some("9".to_owned()),
            _ => None,
        });
        let image = image.unwrap().unwrap();
        assert_eq!(
            (image.folder.as_str(), image.my_id.as_str()),
            ("/conf", "2")
        );
        let pairs = pairs(&image.properties);
        assert_eq!(
            pairs[..4],
            [
                "dataDir=/data",
                "dataLogDir=/datalog",
                "tickTime=2000",
                "initLimit=9"
            ]
        );
        assert_eq!(
            pairs[9..],
            [
                "server.1=a:1:2;3",
                "server.2=b:1:2;3",
                "snapCount=7",
                "jute.maxbuffer=8"
            ]
        );
    }
}
