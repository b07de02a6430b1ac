//! Collects the variables of a container, including those in files and those of its running server.
//!
//! A chart's start script may export variables or name a `zoo.cfg`. A tool that is started with
//! `docker exec` or as a probe inherits neither, so it reads them from the server's process.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::unistd::{setfsgid, setfsuid};
use zkd_config::{ConfigError, EnvLookup, ImageVariables};

use super::running_server::{is_same_file, read_list};

/// The only variables from another source that reach an operator's scripts, which may run as root.
const SCRIPT_VARIABLES: [&str; 3] = ["ZOOCFGDIR", "JVMFLAGS", "SERVER_JVMFLAGS"];

/// The process `zkd serve` of this container.
pub(super) struct ContainerServer {
    /// The configuration file on its command line.
    pub(super) file: Option<PathBuf>,
    pub(super) working_dir: PathBuf,
    environment: Vec<String>,
}

impl ContainerServer {
    /// Returns the server, if this process is in one of zkd's images and exactly one server runs.
    pub(super) fn find(variables: EnvLookup<'_>) -> Option<Self> {
        let name = ImageVariables::TARGET;
        let target = format!("{name}={}", variables(name)?);
        let processes = fs::read_dir("/proc").ok()?.flatten();
        let mut servers = processes
            .filter_map(|entry| Self::read(&entry.path()))
            .filter(|server| server.environment.contains(&target));
        servers.next().filter(|_| servers.next().is_none())
    }

    /// Returns `None` if `process`, a directory in `/proc`, is no server in this file system.
    fn read(process: &Path) -> Option<Self> {
        let command = read_list(&process.join("cmdline"));
        if !Path::new(command.first()?).ends_with("zkd") || command.get(1)? != "serve" {
            return None;
        }
        // A container's root lacks CAP_SYS_PTRACE, so it must read these entries as their owner.
        // For other users, the calls change nothing.
        let owner = process.metadata().ok()?;
        let (group, user) = (setfsgid(owner.gid().into()), setfsuid(owner.uid().into()));
        let is_here = is_same_file(&process.join("root"), Path::new("/"));
        let working_dir = fs::read_link(process.join("cwd"));
        let environment = read_list(&process.join("environ"));
        setfsuid(user);
        setfsgid(group);
        let working_dir = working_dir.ok().filter(|_| is_here)?;
        Some(Self {
            file: file_argument(&command[1..]).map(|file| working_dir.join(file)),
            working_dir,
            environment,
        })
    }
}

/// Returns the positional argument after `serve`, all of whose options take a value.
fn file_argument(arguments: &[String]) -> Option<&String> {
    let takes_value = |it: &str| it.starts_with("--") && it != "--" && !it.contains('=');
    let mut pairs = arguments.windows(2);
    let pair = pairs.find(|pair| !takes_value(&pair[0]) && !pair[1].starts_with("--"))?;
    pair.last()
}

/// The environment of this process, and the values from other sources that replace it.
pub(super) struct ContainerVariables<'a> {
    own: EnvLookup<'a>,
    replaced: BTreeMap<String, String>,
}

impl<'a> ContainerVariables<'a> {
    /// Takes each variable from `server` that the user has not chosen for this process.
    pub(super) fn new(own: EnvLookup<'a>, server: Option<&ContainerServer>) -> Self {
        let assignments = server.iter().flat_map(|it| &it.environment);
        let replaced = assignments
            .filter_map(|it| it.split_once('='))
            .filter(|(name, _)| own(name).is_none_or(|it| ImageVariables::is_preset(name, &it)))
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        let replaced = replaced.collect();
        Self { own, replaced }
    }

    /// Gives each variable NAME the contents of the file in `NAME_FILE`, as Bitnami's image does.
    ///
    /// # Errors
    /// Names each unreadable file. The others are applied.
    pub(super) fn read_files(&mut self) -> Result<(), ConfigError> {
        let mut problems = Vec::new();
        for (name, path) in self.of_image().files() {
            match super::read(Path::new(path)) {
                Ok(text) => _ = self.replaced.insert(name.into(), text.trim().into()),
                Err(error) => {
                    let (place, what) = (format!("{name}_FILE"), error.to_string());
                    problems.extend(ConfigError::without_line_number(&place, what).problems);
                }
            }
        }
        match problems.is_empty() {
            true => Ok(()),
            false => Err(ConfigError { problems }),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<String> {
        let replaced = self.replaced.get(name).cloned();
        replaced.or_else(|| (self.own)(name))
    }

    pub(super) fn get_for_scripts(&self, name: &str) -> Option<String> {
        match SCRIPT_VARIABLES.contains(&name) {
            true => self.get(name),
            false => (self.own)(name),
        }
    }

    pub(super) fn of_image(&self) -> ImageVariables {
        let mut names = super::variable_names();
        names.extend(self.replaced.keys().cloned());
        ImageVariables::new(&names, &|name| self.get(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn finds_the_file_among_the_options() {
        let options = ["", "--log debug", "--log=debug", "--events e.cfg --log off"];
        for (before, after) in options.iter().flat_map(|a| options.map(|b| (a, b))) {
            for file in ["", "zoo.cfg", "/etc/zookeeper.properties"] {
                let arguments = words(&format!("serve {before} {file} {after}"));
                let found = file_argument(&arguments).map_or("", String::as_str);
                assert_eq!(found, file, "{arguments:?}");
            }
        }
    }

    #[test]
    fn the_servers_variables_replace_only_presets_and_stay_out_of_scripts() {
        let server = ContainerServer {
            file: None,
            working_dir: PathBuf::new(),
            environment: words("ZOO_DATA_DIR=/s ZOO_DATA_LOG_DIR=/s ZOOCFGDIR=/s BASH_ENV=/s"),
        };
        let own = |name: &str| match name {
            "ZOO_DATA_DIR" => Some("/data".to_owned()),
            "ZOO_DATA_LOG_DIR" => Some("/chosen".to_owned()),
            "ZOOCFGDIR" => Some("/conf".to_owned()),
            _ => None,
        };
        let variables = ContainerVariables::new(&own, Some(&server));
        assert_eq!(variables.get("ZOO_DATA_DIR").unwrap(), "/s");
        assert_eq!(variables.get("ZOO_DATA_LOG_DIR").unwrap(), "/chosen");
        assert_eq!(variables.get_for_scripts("ZOOCFGDIR").unwrap(), "/s");
        assert_eq!(variables.get_for_scripts("BASH_ENV"), None);
    }
}
