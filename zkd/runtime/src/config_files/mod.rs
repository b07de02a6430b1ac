//! Loads a configuration from this host: `zoo.cfg` and the files it names, environment scripts,
//! JVM flags and the variables of the container image.
//!
//! Invariant: files and the environment are read, and only an operator's script can write
//! anything. The `config` module interprets the text.
//! Counterpart: `QuorumPeerConfig.parse`, `zkServer.sh`.

mod bash;
mod client;
mod container;
mod image;
mod running_server;
mod scripts;
pub(crate) mod stored_list;
mod trust;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use nix::unistd::{User, getuid};
use zkd_config::decode_text;
use zkd_config::{
    Config, ConfigError, ConfigWarning, ContainerEnvConfig, EnvLookup, ImageVariables, Jaas,
    ParsedConfig, Property, ServerLaunch, SourceLocation, client_flags, jvm_flags,
    system_properties,
};
use zkd_proto::client::SaslCredentials;

pub use self::client::{ClientConfigError, ClientOptions, load_client_login};
use self::container::{ContainerServer, ContainerVariables};
pub use self::running_server::compare_with_running_apache;
pub use self::scripts::evaluate_scripts;

/// Why a configuration is loaded, which decides how strict loading is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadMode {
    /// To start a server.
    Start,
    /// To find a server's directories or ports. A missing `myid` or JAAS file, or a script that
    /// cannot be evaluated, is only a warning.
    Look,
}

/// Options for loading the files that `zoo.cfg` refers to.
struct LoadOptions<'a> {
    mode: LoadMode,
    /// The id to use if `myid` is missing.
    my_id: Option<&'a str>,
    /// A missing `myid` is only a warning if `dataDir` does not exist either.
    tolerates_missing_data_dir: bool,
    /// The variables of the container, if the configuration is that of the image.
    image: Option<&'a ImageVariables>,
}

/// Maximum size in bytes of a file of settings or keys.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Configuration used without a file: standalone on the loopback address, with data in
/// `./zkd-data`.
const DEFAULT_CONFIG: &str = "dataDir=zkd-data\nclientPort=2181\nclientPortAddress=127.0.0.1\n";

/// Returns a variable of this process's environment. Invalid UTF-8 becomes U+FFFD, so that one
/// such byte does not hide all flags in the variable.
#[must_use]
pub fn env_var(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
}

/// Loads the configuration in `file`. Without a file, uses the variables of the container image,
/// and without those the embedded default. [`LoadMode::Look`] prefers the configuration of the
/// server that runs in this container.
///
/// # Errors
/// A file cannot be read or is invalid.
pub fn load(
    file: Option<&Path>,
    mode: LoadMode,
    variables: EnvLookup<'_>,
) -> Result<ParsedConfig, ConfigError> {
    let options = LoadOptions {
        mode,
        my_id: None,
        tolerates_missing_data_dir: false,
        image: None,
    };
    match mode {
        LoadMode::Start => load_with(file, &options, ContainerVariables::new(variables, None)),
        LoadMode::Look => load_for_tool(file, &options, variables),
    }
}

/// Returns the configuration of the server that runs in this container, if `dir` is its `dataDir`.
#[must_use]
pub fn load_for_data_dir(dir: &Path, variables: EnvLookup<'_>) -> Option<Config> {
    ContainerServer::find(variables)?;
    let config = load(None, LoadMode::Look, variables).ok()?.config;
    running_server::is_same_file(dir, &config.data_dir).then_some(config)
}

/// Loads the SASL credentials that Bitnami's variables give the clients in a container.
///
/// # Errors
/// If the file with the client's user name or password is unreadable.
pub fn load_image_login(
    variables: EnvLookup<'_>,
) -> Result<Option<SaslCredentials>, ClientConfigError> {
    let mut variables = ContainerVariables::new(variables, None);
    if let Err(mut error) = variables.read_files() {
        error
            .problems
            .retain(|it| it.place.name.starts_with("ZOO_CLIENT_"));
        if !error.problems.is_empty() {
            return Err(error.into());
        }
    }
    let Some((user, password)) = variables.of_image().client_login() else {
        return Ok(None);
    };
    client::new_credentials(user, password).map(Some)
}

/// Loads a configuration as [`LoadMode::Start`] does, with one exception: if `dataDir` does not
/// exist, a missing `myid` is only a warning, so that a file can be checked on another host.
///
/// # Errors
/// See [`load`].
pub fn load_for_check(
    file: Option<&Path>,
    variables: EnvLookup<'_>,
) -> Result<ParsedConfig, ConfigError> {
    let options = LoadOptions {
        mode: LoadMode::Start,
        my_id: None,
        tolerates_missing_data_dir: true,
        image: None,
    };
    let mut parsed = load_for_tool(file, &options, variables)?;
    trust::screen_krb5_conf(&mut parsed.config.auth.kerberos.file)?;
    Ok(parsed)
}

/// Loads a JAAS file for a client that uses `section`, expanding `${property}` from its JVM flags.
///
/// # Errors
/// The file cannot be read or is invalid.
pub fn load_client_jaas(
    file: &Path,
    section: &str,
    variables: EnvLookup<'_>,
) -> Result<Jaas, ConfigError> {
    let mut properties = standard_properties();
    properties.extend(system_properties(&client_flags(variables), ""));
    let name = file.display().to_string();
    Jaas::parse_expanded(&read(file)?, &name, &properties, &[section])
}

/// Loads `file`, or else the configuration of this container's server. The path of the image's
/// `zoo.cfg` also stands for the latter if that file is missing, because the image writes none.
fn load_for_tool(
    file: Option<&Path>,
    options: &LoadOptions<'_>,
    variables: EnvLookup<'_>,
) -> Result<ParsedConfig, ConfigError> {
    let of_image = variables("ZOO_CONF_DIR").map(|dir| Path::new(&dir).join("zoo.cfg"));
    let file = file.filter(|file| file.exists() || Some(*file) != of_image.as_deref());
    let server = file.is_none().then(|| ContainerServer::find(variables));
    let Some(server) = server.flatten() else {
        return load_with(file, options, ContainerVariables::new(variables, None));
    };
    // The scripts run again, because they may extend the flags of the server's environment.
    let own = |name: &str| variables(name).filter(|_| name != scripts::RESULT_VARIABLE);
    let variables = ContainerVariables::new(&own, Some(&server));
    let mut parsed = load_with(server.file.as_deref(), options, variables)?;
    for dir in [&mut parsed.config.data_dir, &mut parsed.config.data_log_dir] {
        *dir = server.working_dir.join(&dir);
    }
    Ok(parsed)
}

fn load_with(
    file: Option<&Path>,
    options: &LoadOptions<'_>,
    mut container: ContainerVariables<'_>,
) -> Result<ParsedConfig, ConfigError> {
    if let Some(file) = file.filter(|_| container.get(ImageVariables::TARGET).is_none()) {
        return load_file(file, options, &|name| container.get_for_scripts(name));
    }

    let read_warnings = match container.read_files() {
        Ok(()) => Vec::new(),
        Err(error) => downgrade_to_warnings(error, options.mode)?,
    };
    let variables = &|name: &str| container.get_for_scripts(name);
    let image = ContainerEnvConfig::from_env(&|name| container.get(name))?;

    if let Some(file) = file {
        let official = image.map(|image| image.properties).unwrap_or_default();
        return image::load_named_file(file, official, &container.of_image(), options, variables);
    }
    let Some(image) = image else {
        let launch = load_launch(None, options.mode, variables)?;
        let properties = system_properties(&launch.flags, "");
        let parsed = load_default(launch.flags.clone())?;
        return load_referenced_files(parsed, launch, &properties, options);
    };

    let mut parsed = image::load(image, &container.of_image(), options, variables)?;
    parsed.warnings.extend(read_warnings);
    Ok(parsed)
}

/// Returns the names in this process's environment, because an [`EnvLookup`] cannot be listed.
/// The official image's id and members are always included, so that any lookup can supply them.
fn variable_names() -> Vec<String> {
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let official = ["ZOO_MY_ID", "ZOO_SERVERS"].map(str::to_owned);
    Vec::from_iter(BTreeSet::from_iter(names.chain(official)))
}

/// Returns what the environment and the scripts beside `file` give a server.
fn load_launch(
    file: Option<&Path>,
    mode: LoadMode,
    variables: EnvLookup<'_>,
) -> Result<ServerLaunch, ConfigError> {
    scripts::load_server_launch(file, variables).or_else(|error| {
        Ok(ServerLaunch {
            flags: jvm_flags(variables),
            warnings: downgrade_to_warnings(error, mode)?,
            ..ServerLaunch::default()
        })
    })
}

/// Returns the system properties that a JVM would derive from this process.
fn standard_properties() -> BTreeMap<String, String> {
    let user = User::from_uid(getuid()).ok().flatten();
    let text = |path: &Path| path.display().to_string();
    let properties = [
        ("user.name", user.as_ref().map(|user| user.name.clone())),
        ("user.home", user.as_ref().map(|user| text(&user.dir))),
        ("user.dir", std::env::current_dir().ok().map(|it| text(&it))),
        ("file.separator", Some("/".to_owned())),
        ("path.separator", Some(":".to_owned())),
        ("java.io.tmpdir", Some("/tmp".to_owned())),
    ];
    let known = properties.into_iter();
    let known = known.filter_map(|(name, value)| Some((name.to_owned(), value?)));
    known.collect()
}

/// Turns `error` into warnings, unless a server is to be started.
fn downgrade_to_warnings(
    error: ConfigError,
    mode: LoadMode,
) -> Result<Vec<ConfigWarning>, ConfigError> {
    if mode == LoadMode::Start {
        return Err(error);
    }
    let warnings = error.problems.into_iter().map(|problem| ConfigWarning {
        place: problem.place,
        what: problem.what,
    });
    Ok(warnings.collect())
}

/// Builds the default configuration. Keeps only the warnings about flags, because the user did not
/// write the rest.
fn load_default(flags: Vec<Property>) -> Result<ParsedConfig, ConfigError> {
    let mut parsed = Config::parse_with_extra(DEFAULT_CONFIG, "the embedded default", flags)?;
    let default_name = parsed.config.file.clone();
    let warnings = &mut parsed.warnings;
    warnings.retain(|warning| warning.place.name != default_name);
    parsed.config.file.clear();
    Ok(parsed)
}

fn load_file(
    file: &Path,
    options: &LoadOptions<'_>,
    variables: EnvLookup<'_>,
) -> Result<ParsedConfig, ConfigError> {
    let text = read(file)?;
    let launch = load_launch(Some(file), options.mode, variables)?;
    let properties = system_properties(&launch.flags, &text);
    let name = file.display().to_string();
    let parsed = Config::parse_with_extra(&text, &name, launch.flags.clone())?;
    load_referenced_files(parsed, launch, &properties, options)
}

/// Loads the files that `zoo.cfg` points to. `properties` are those that a JAAS file can refer to.
fn load_referenced_files(
    mut parsed: ParsedConfig,
    launch: ServerLaunch,
    properties: &BTreeMap<String, String>,
    options: &LoadOptions<'_>,
) -> Result<ParsedConfig, ConfigError> {
    let jaas = jaas_text(&parsed.config);
    launch.add_to(&mut parsed, properties, &jaas);
    let mut config = parsed.config;
    let mut warnings = parsed.warnings;

    if let Some(dynamic) = config.dynamic_config_file.clone() {
        let more;
        (config, more) = stored_list::apply_dynamic_file(config, &dynamic, read(&dynamic))?;
        warnings.extend(more);
    }

    match load_users(config.clone(), properties, options.image) {
        Ok((with_users, more)) => {
            config = with_users;
            warnings.extend(more);
        }
        Err(error) => warnings.extend(downgrade_to_warnings(error, options.mode)?),
    }
    if config.auth.audit
        && let Ok(Some(user)) = User::from_uid(getuid())
    {
        config.auth.process_user = user.name;
    }

    warnings.extend(adopt_misdecoded_data_dirs(&mut config));
    let (config, more) = load_my_id(config, options)?;
    warnings.extend(more);

    let mut parsed = ParsedConfig {
        config,
        warnings,
        lines: parsed.lines,
    };
    parsed.mark_inactive_lines();
    Ok(parsed)
}

/// Returns the text of the server's JAAS file, which is empty if there is no readable one.
fn jaas_text(config: &Config) -> String {
    let file = config.auth.jaas_file.as_deref();
    file.and_then(|file| read(file).ok()).unwrap_or_default()
}

/// Adds the SASL users from the container's variables and from the JAAS file.
fn load_users(
    mut config: Config,
    properties: &BTreeMap<String, String>,
    image: Option<&ImageVariables>,
) -> Result<(Config, Vec<ConfigWarning>), ConfigError> {
    if let Some(image) = image {
        let added = image.add_users(config)?;
        if image.is_source_of_users(&added.0) {
            return Ok(added);
        }
        config = added.0;
    }
    let Some(jaas) = config.auth.jaas_file.clone() else {
        return Ok((config, Vec::new()));
    };
    let mut defined = standard_properties();
    defined.extend(properties.clone());
    config.with_expanded_jaas(&read(&jaas)?, &jaas.display().to_string(), &defined)
}

/// Determines which server of the member list this one is.
fn load_my_id(
    config: Config,
    options: &LoadOptions<'_>,
) -> Result<(Config, Vec<ConfigWarning>), ConfigError> {
    let path = config.data_dir.join("myid");
    let name = path.display().to_string();
    let servers = &config.servers.servers;
    let text = match (options.my_id, servers.first_key_value()) {
        _ if path.exists() => Some(read(&path)?),
        (Some(my_id), _) => Some(my_id.to_owned()),
        // A single server needs no `myid`, but its line must be applied because it may hold the
        // client address.
        (None, Some((id, _))) if servers.len() == 1 && !config.is_distributed() => {
            Some(id.to_string())
        }
        _ => None,
    };
    if let Some(text) = text {
        return config.with_my_id(&text, &name);
    }
    if !config.is_distributed() {
        return Ok((config, Vec::new()));
    }

    let ids: Vec<String> = servers.keys().map(ToString::to_string).collect();
    let what = format!(
        "missing: an ensemble member needs its id in this file, one of {}; check that the right \
         volume is mounted. On a new disk, first start the servers that have data, and wait \
         until `zkd status` on each succeeds or says `not currently serving requests`. Then run \
         `zkd init --myid`",
        ids.join(", ")
    );
    let is_other_host = options.tolerates_missing_data_dir && !config.data_dir.exists();
    let mode = if is_other_host {
        LoadMode::Look
    } else {
        options.mode
    };
    let warnings = downgrade_to_warnings(ConfigError::without_line_number(&name, what), mode)?;
    Ok((config, warnings))
}

/// Finds data that Apache ZooKeeper stored under a misdecoded directory name, and uses it if the
/// configured directory has none. Apache reads `zoo.cfg` as Latin-1, so a non-ASCII `dataDir` in
/// UTF-8 gets a different name on disk.
fn adopt_misdecoded_data_dirs(config: &mut Config) -> Vec<ConfigWarning> {
    let mut warnings = Vec::new();
    let has_data = |path: &Path| path.join("version-2").is_dir();
    let file = SourceLocation::without_line(&config.file);
    let is_same_dir = config.data_dir == config.data_log_dir;
    for dir in [&mut config.data_dir, &mut config.data_log_dir] {
        let Some(apache) = apache_misdecoded_paths(dir)
            .into_iter()
            .find(|path| has_data(path))
        else {
            continue;
        };

        let typed = dir.display();
        let apache_name = apache.display();
        let what = if has_data(dir) {
            format!(
                "both {typed} and {apache_name}, which is how Apache ZooKeeper decodes this name, \
                 contain data; using {typed}"
            )
        } else {
            format!(
                "{typed} has no data; using {apache_name}, which is how Apache ZooKeeper decodes \
                 this name"
            )
        };
        if !has_data(dir) {
            *dir = apache;
        }
        warnings.push(ConfigWarning {
            place: file.clone(),
            what,
        });
    }

    // A directory that holds both snapshots and transaction logs needs only one warning.
    if is_same_dir {
        warnings.truncate(1);
    }
    warnings
}

/// Returns the names that Apache would use for a non-ASCII path: decoded as Latin-1, or with `?`
/// for each such byte under an ASCII locale.
fn apache_misdecoded_paths(path: &Path) -> Vec<PathBuf> {
    let Some(name) = path.to_str().filter(|name| !name.is_ascii()) else {
        return Vec::new();
    };
    let latin1: String = name.bytes().map(char::from).collect();
    let marks = latin1.chars().map(|c| if c.is_ascii() { c } else { '?' });
    let marks: String = marks.collect();
    vec![latin1.into(), marks.into()]
}

/// Reads a file of settings or keys, which may also be a pipe or an endless device.
///
/// # Errors
/// Any I/O error, and `FileTooLarge` beyond 16 MiB.
pub(crate) fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    fs::File::open(path)?
        .take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let problem = format!(
            "the file exceeds the limit of {} MiB; check the path",
            FILE_BYTES_MAX >> 20
        );
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, problem));
    }
    Ok(bytes)
}

/// Reads a file of settings as UTF-8.
///
/// # Errors
/// Any I/O error, `FileTooLarge` beyond 16 MiB, and `InvalidData` for another encoding.
pub fn read_text(path: &Path) -> io::Result<String> {
    io::read_to_string(&read_bytes(path)?[..])
}

fn read(path: &Path) -> Result<String, ConfigError> {
    let fail = |what: String| ConfigError::without_line_number(&path.display().to_string(), what);
    let bytes = read_bytes(path).map_err(|error| fail(format!("failed to read: {error}")))?;
    decode_text(bytes).map_err(|what| fail(what.to_owned()))
}

#[cfg(test)]
mod tests {
    use zkd_proto::ids::ServerId;

    use super::*;

    fn empty_env(_: &str) -> Option<String> {
        None
    }

    #[test]
    fn decodes_common_file_encodings() {
        for (bytes, text) in [
            (&b"dataDir=d"[..], Ok("dataDir=d")),
            (b"\xef\xbb\xbfdataDir=d\r\n", Ok("dataDir=d\r\n")),
            (b"# f\xfcr uns", Ok("# f\u{fc}r uns")),
            (b"\xef\xbb\xbf", Ok("")),
            (b"", Ok("")),
        ] {
            assert_eq!(decode_text(bytes.to_vec()).as_deref(), text, "{bytes:?}");
        }
        for bytes in [&b"\xff\xfed\0a\0"[..], b"\xfe\xff\0d\0a"] {
            assert!(decode_text(bytes.to_vec()).is_err_and(|what| what.contains("UTF-16")));
        }
    }

    #[test]
    fn uses_default_config_without_file_or_variables() {
        let reading = load(None, LoadMode::Start, &empty_env).unwrap();
        assert_eq!(reading.config, Config::default());
        assert_eq!(reading.warnings, []);
        let flags = |name: &str| (name == "JVMFLAGS").then(|| "-Djute.maxbuffer=4096".to_owned());
        let reading = load(None, LoadMode::Start, &flags).unwrap();
        assert_eq!(reading.config.jute_max_buffer, 4096);
    }

    #[test]
    fn merges_flags_scripts_and_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("zoo.cfg");
        fs::write(&file, "dataDir=/d\nsnapCount=7\njute.maxbuffer=5000\n").unwrap();
        let flags = |name: &str| {
            (name == "SERVER_JVMFLAGS").then(|| {
                "-Xmx1g -Dzookeeper.snapCount=9 -Djute.maxbuffer=6000 -Dzookeeper.skipACL=yes"
                    .into()
            })
        };
        let script =
            "export JVMFLAGS=\"-Djute.maxbuffer=8000 -Dzookeeper.preAllocSize=9 $JVMFLAGS\"";
        fs::write(dir.path().join("java.env"), script).unwrap();
        let reading = load(Some(&file), LoadMode::Start, &flags).unwrap();
        let config = reading.config;
        // zkServer.sh puts JVMFLAGS after SERVER_JVMFLAGS, and the later flag applies.
        assert_eq!((config.snap_count, config.jute_max_buffer), (7, 8000));
        assert_eq!(config.pre_alloc_size_bytes, 9 << 10);
        assert!(config.skip_acl);
        let warnings = reading.warnings.iter().map(ToString::to_string);
        let warnings: Vec<String> = warnings
            .filter(|warnings| warnings.contains("skipACL"))
            .collect();
        assert!(warnings[0].starts_with("SERVER_JVMFLAGS: "), "{warnings:?}");
    }

    #[test]
    fn zoocfgdir_selects_the_scripts_and_the_heap_size_can_carry_flags() {
        let (beside, scripts) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let file = beside.path().join("zoo.cfg");
        fs::write(&file, "dataDir=/d\n").unwrap();
        let script = "JVMFLAGS=-Dzookeeper.snapCount=9\n\
                      ZK_SERVER_HEAP='512m -Dzookeeper.audit.enable=true -Xms512'";
        fs::write(scripts.path().join("java.env"), script).unwrap();
        let variables =
            |name: &str| (name == "ZOOCFGDIR").then(|| scripts.path().display().to_string());
        let config = load(Some(&file), LoadMode::Start, &variables)
            .unwrap()
            .config;
        assert_eq!((config.snap_count, config.auth.audit), (9, true));
        fs::write(beside.path().join("zookeeper-env.sh"), "").unwrap();
        let error = load(Some(&file), LoadMode::Start, &variables).unwrap_err();
        assert!(error.to_string().contains("has no zookeeper-env.sh"));
    }

    #[test]
    fn loads_container_image_variables() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().display().to_string();
        let variables = |name: &str| match name {
            "ZOO_CONF_DIR" | "ZOO_DATA_DIR" | "ZOO_DATA_LOG_DIR" => Some(path.clone()),
            "ZOO_MY_ID" => Some("2".to_owned()),
            "ZOO_SERVERS" => {
                Some("server.1=a:1:2;21 server.2=b:1:2;22 server.3=c:1:2;23".to_owned())
            }
            _ => None,
        };
        let config = load(None, LoadMode::Start, &variables).unwrap().config;
        assert_eq!(config.my_id, Some(ServerId(2)));
        assert_eq!(config.client_port, Some(22));
        assert_eq!(config.tick_time_ms, 2000);
        assert_eq!(config.file, format!("{path}/zoo.cfg"));
        // An existing zoo.cfg and myid take precedence over the variables.
        let text = format!("dataDir={path}\nclientPort=5\ntickTime=7\n");
        fs::write(dir.path().join("zoo.cfg"), text).unwrap();
        fs::write(dir.path().join("myid"), "3").unwrap();
        let config = load(None, LoadMode::Start, &variables).unwrap().config;
        assert_eq!((config.tick_time_ms, config.my_id), (7, Some(ServerId(3))));
    }

    #[test]
    fn single_server_needs_no_myid() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("zoo.cfg");
        fs::write(&file, "dataDir=/nowhere\nserver.5=localhost:1:2;2182\n").unwrap();
        let config = load(Some(&file), LoadMode::Start, &empty_env)
            .unwrap()
            .config;
        assert_eq!(config.client_address(), Some((None, 2182)));
    }

    #[test]
    fn finds_data_under_latin1_directory_name() {
        let dir = tempfile::tempdir().unwrap();
        let typed = dir.path().join("donn\u{e9}es");
        let file = dir.path().join("zoo.cfg");
        fs::write(&file, format!("dataDir={}\n", typed.display())).unwrap();
        let data_dir = || {
            let reading = load(Some(&file), LoadMode::Start, &empty_env).unwrap();
            let warned = reading.warnings.iter().any(|w| w.what.contains("Apache"));
            (reading.config.data_dir, reading.config.data_log_dir, warned)
        };
        assert_eq!(data_dir(), (typed.clone(), typed.clone(), false));
        for name in ["donn??es", "donn\u{c3}\u{a9}es"] {
            let apache = dir.path().join(name);
            fs::create_dir_all(apache.join("version-2")).unwrap();
            assert_eq!(data_dir(), (apache.clone(), apache, true));
        }
        fs::create_dir_all(typed.join("version-2")).unwrap();
        assert_eq!(data_dir(), (typed.clone(), typed, true));
    }
}
