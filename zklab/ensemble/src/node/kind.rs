//! The server programs that a node can run: zkd or Apache ZooKeeper.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use zklab_base::error::LabError;
use zklab_net::links::proxy::LOOKUP_PORT_VAR;

use super::{Settings, apache_release};

/// A server program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServerKind {
    /// The zkd binary at this path. zkd reports its state on an event feed.
    Zkd(PathBuf),
    /// Apache ZooKeeper with this class path. It has no event feed and must be polled.
    Apache(String),
}

/// Default JVM options, chosen for fast startup and low memory use.
const LAB_JVMFLAGS: &str = "-Xmx256m -XX:TieredStopAtLevel=1";
/// Options that give the server log timestamps. The user's options can override them.
const LOG_JVMFLAGS: [&str; 2] = [
    "-Dorg.slf4j.simpleLogger.showDateTime=true",
    "-Dorg.slf4j.simpleLogger.dateTimeFormat=yyyy-MM-dd'T'HH:mm:ss.SSSXXX",
];
/// Where Debian's package puts the server.
const DEBIAN_JAR: &str = "/usr/share/java/zookeeper.jar";
/// Directory of Debian's Java libraries.
const DEBIAN_JAR_DIR: &str = "/usr/share/java";
/// Libraries that the manifest of Debian's jar omits, or may take from another version.
const DEBIAN_EXTRA_JARS: [&str; 4] = [
    "zookeeper-jute",
    "netty-codec",
    "netty-resolver",
    "netty-transport-native-unix-common",
];

impl ServerKind {
    /// Locates the server for a `--server` value: a path to zkd, `apache`, `apache:DIR`, or
    /// `apache:VERSION`, which may start a download. Without a value, looks for zkd next to this
    /// program and then on the `PATH`.
    ///
    /// # Errors
    /// Fails if the server is not found. The hint explains how to install it.
    pub fn find(wanted: Option<&str>) -> Result<Self, LabError> {
        match wanted {
            None => find_zkd(),
            Some("zkd") if !Path::new("zkd").is_file() => find_zkd(),
            Some("apache") => find_apache(Path::new(DEBIAN_JAR_DIR)),
            Some(text) => match text.strip_prefix("apache:") {
                Some(dir) => find_apache(Path::new(dir)),
                None => zkd_at(Path::new(text)),
            },
        }
    }

    /// Returns true if the server writes an event feed.
    #[must_use]
    pub fn has_feed(&self) -> bool {
        matches!(self, Self::Zkd(_))
    }

    /// Returns true for Apache ZooKeeper 3.4, whose member list has no client addresses.
    pub(super) fn is_apache_3_4(&self) -> bool {
        matches!(self, Self::Apache(class_path) if class_path.contains("/zookeeper-3.4."))
    }

    /// Returns false for the releases of Apache ZooKeeper before 3.5.5, which ignore the settings of
    /// quorum TLS and read no PEM files.
    pub(super) fn has_tls(&self) -> bool {
        let Self::Apache(class_path) = self else {
            return true;
        };
        // An unpacked release has its version in the name of a jar in its directory.
        let dirs = class_path
            .split(':')
            .filter_map(|entry| entry.strip_suffix("/*"));
        let files = dirs.flat_map(std::fs::read_dir).flatten().flatten();
        let mut jars = files
            .map(|file| file.path())
            .chain(class_path.split(':').map(PathBuf::from));

        let version = jars.find_map(|jar| {
            let name = jar.file_stem()?.to_str()?.strip_prefix("zookeeper-")?;
            let numbers = name.split(['.', '-']).take(3).map(str::parse);
            numbers.collect::<Result<Vec<u32>, _>>().ok()
        });
        version.is_none_or(|version| version >= vec![3, 5, 5])
    }

    /// Checks that the proxy network can redirect this server's connections.
    pub fn check_proxy_support(&self) -> Result<(), LabError> {
        let Self::Zkd(path) = self else {
            return Ok(());
        };
        let is_own = |me: PathBuf| me.with_file_name("zkd") == *path;
        if std::env::current_exe().is_ok_and(is_own)
            || can_redirect(&std::fs::read(path).unwrap_or_default())
        {
            return Ok(());
        }
        Err(LabError::environment(format!(
            "{} is a statically linked server from before the proxy network",
            path.display()
        ))
        .hint("use a dynamically linked build of it, or --net loopback"))
    }

    /// Returns the server's display name.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Zkd(_) => "zkd",
            Self::Apache(_) => "Apache ZooKeeper",
        }
    }

    /// Returns the program and arguments that start the server with `config`. `feed` is the file
    /// descriptor for the event feed.
    #[must_use]
    pub fn command(
        &self,
        config: &Path,
        feed: Option<i32>,
        settings: &Settings,
    ) -> (OsString, Vec<OsString>) {
        match self {
            Self::Zkd(program) => {
                let mut arguments = vec!["serve".into(), config.into()];
                if let Some(fd) = feed {
                    arguments.push("--events".into());
                    arguments.push(format!("fd:{fd}").into());
                }
                (program.into(), arguments)
            }
            Self::Apache(class_path) => {
                let arguments = [
                    "-cp",
                    class_path,
                    "-Dzookeeper.admin.enableServer=false",
                    // Otherwise 3.4 does not start without Log4j 1.
                    "-Dzookeeper.jmx.log4j.disable=true",
                    "org.apache.zookeeper.server.quorum.QuorumPeerMain",
                ];
                let flags = settings.jvm_flags();
                let flags = flags.as_deref().unwrap_or(LAB_JVMFLAGS);
                let extra = settings.jvm.iter().flat_map(|text| text.split_whitespace());
                let properties = settings.jvm_properties();
                let properties =
                    Vec::from_iter(properties.map(|(key, value)| format!("-D{key}={value}")));

                let mut arguments: Vec<OsString> = LOG_JVMFLAGS
                    .into_iter()
                    .chain(flags.split_whitespace())
                    .chain(extra)
                    .chain(properties.iter().map(String::as_str))
                    .chain(arguments)
                    .map(OsString::from)
                    .collect();
                arguments.push(config.into());
                ("java".into(), arguments)
            }
        }
    }
}

/// Returns true if a program is a script, names a dynamic linker in its first page, or looks up its
/// addresses itself.
fn can_redirect(program: &[u8]) -> bool {
    let has = |bytes: &[u8], text: &str| bytes.windows(text.len()).any(|it| it == text.as_bytes());
    let first_page = &program[..program.len().min(4096)];
    !program.starts_with(b"\x7fELF") || has(first_page, "/ld-") || has(program, LOOKUP_PORT_VAR)
}

fn zkd_at(path: &Path) -> Result<ServerKind, LabError> {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    if path.is_file() {
        return Ok(ServerKind::Zkd(path));
    }
    Err(
        LabError::environment(format!("server binary {} not found", path.display())).hint(
            "--server takes the path of a zkd binary, `apache`, `apache:VERSION` or `apache:DIR`",
        ),
    )
}

fn find_zkd() -> Result<ServerKind, LabError> {
    let sibling = std::env::current_exe()
        .ok()
        .and_then(|me| Some(me.parent()?.join("zkd")));
    if let Some(path) = sibling.as_ref().filter(|path| path.is_file()) {
        return Ok(ServerKind::Zkd(path.clone()));
    }
    if let Some(path) = on_path("zkd") {
        return Ok(ServerKind::Zkd(path));
    }
    let searched = sibling.map_or_else(String::new, |path| format!("{} and ", path.display()));
    Err(LabError::environment(format!(
        "zkd was not found (looked for {searched}`zkd` on the PATH)"
    ))
    .hint("put zkd next to zklab or on the PATH, or specify it with --server PATH"))
}

/// Searches the `PATH` for a program.
#[must_use]
pub fn on_path(program: &str) -> Option<PathBuf> {
    which::which(program).ok()
}

/// Finds Apache ZooKeeper in `dir`: either an unpacked release (`lib/*.jar`, and possibly a jar at
/// the top level) or a Debian-style directory of jars. If there is no such directory,
/// its name may be the version of a release to download.
fn find_apache(dir: &Path) -> Result<ServerKind, LabError> {
    let failure = |what: String| {
        LabError::environment(what).hint(
            "name a release to download, as in apache:3.9.4 (a directory of that name comes \
             first), or an unpacked one with apache:DIR; plain `apache` needs Debian's package \
             `zookeeper`",
        )
    };
    // Installing Java does not help with a wrong directory, so that is reported first.
    let require_java = || match on_path("java") {
        Some(_) => Ok(()),
        None => Err(LabError::environment("java is not on the PATH")
            .hint("install a Java runtime, such as Debian's default-jre-headless")),
    };

    if let Some(version) = dir.to_str().filter(|name| apache_release::is_version(name))
        && !dir.is_dir()
    {
        require_java()?;
        return apache_release::class_path(version).map(ServerKind::Apache);
    }

    // The servers run in other working directories.
    let dir = &*std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let debian = dir.join("zookeeper.jar");
    if debian.is_file() {
        require_java()?;
        // The manifest of Debian's jar names libraries by absolute path. The jute jar beside it
        // must come first, or the installed one of another version would be loaded.
        let library = |name: &str| {
            let jars = [dir, Path::new(DEBIAN_JAR_DIR)].map(|dir| dir.join(format!("{name}.jar")));
            jars.into_iter().find(|jar| jar.is_file())
        };
        let logging = library("slf4j-simple").or_else(|| library("slf4j-nop"));
        let jars = DEBIAN_EXTRA_JARS.into_iter().filter_map(library);
        let jars = jars.chain([debian]).chain(logging);
        let jars: Vec<String> = jars.map(|jar| jar.display().to_string()).collect();
        return Ok(ServerKind::Apache(jars.join(":")));
    }

    let lib = dir.join("lib");
    if lib.is_dir() {
        require_java()?;
        let class_path = format!("{0}/lib/*:{0}/*:{0}/conf", dir.display());
        return Ok(ServerKind::Apache(class_path));
    }

    Err(failure(format!(
        "no Apache ZooKeeper at {} (looked for zookeeper.jar and lib/)",
        dir.display()
    )))
}

/// Returns true if Debian's Apache ZooKeeper package and Java are installed.
#[must_use]
pub fn apache_is_installed() -> bool {
    Path::new(DEBIAN_JAR).is_file() && on_path("java").is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_server_error_has_install_hint() {
        let failure = ServerKind::find(Some("/no/such/zkd")).unwrap_err();
        assert_eq!(failure.exit.code(), 5);
        assert!(failure.cause.contains("/no/such/zkd"), "{failure}");
        let failure = ServerKind::find(Some("apache:/no/such/dir")).unwrap_err();
        assert!(failure.hint.unwrap().contains("zookeeper"));
    }

    #[test]
    fn only_an_old_static_server_cannot_be_redirected() {
        assert!(can_redirect(b"#!/bin/sh") && can_redirect(&std::fs::read("/bin/sh").unwrap()));
        assert!(can_redirect(b"\x7fELF ZKLAB_PROXY_PORT") && !can_redirect(b"\x7fELF"));
    }

    #[test]
    fn apache_has_tls_from_3_5_5_on() {
        let dir = tempfile::tempdir().unwrap();
        for (version, has_tls) in [
            ("3.4.14", false),
            ("3.5.4-beta", false),
            ("3.5.5", true),
            ("3.10.0", true),
        ] {
            let jar = dir.path().join(format!("zookeeper-{version}.jar"));
            std::fs::write(&jar, "").unwrap();
            for entry in [jar.clone(), dir.path().join("*")] {
                let server = ServerKind::Apache(format!("/zookeeper-jute.jar:{}", entry.display()));
                assert_eq!(server.has_tls(), has_tls, "{server:?}");
            }
            std::fs::remove_file(jar).unwrap();
        }
    }

    #[test]
    fn zkd_command_passes_feed_descriptor() {
        let kind = ServerKind::Zkd("/opt/zkd".into());
        let (program, arguments) =
            kind.command(Path::new("/lab/n1/zoo.cfg"), Some(7), &Settings::default());
        assert_eq!(program, "/opt/zkd");
        assert_eq!(arguments, ["serve", "/lab/n1/zoo.cfg", "--events", "fd:7"]);
    }
}
