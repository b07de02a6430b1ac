//! Finds a running Apache ZooKeeper server with the same configuration, and reads its JVM flags.
//!
//! Only the process shows the flags that come from an edited `zkServer.sh`, a systemd unit or
//! `KAFKA_OPTS`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use zkd_config::{
    FlagDifference, ParsedConfig, compare_flags, split_jvm_arguments, system_properties,
};

const MAIN_CLASSES: [&str; 2] = [
    "org.apache.zookeeper.server.quorum.QuorumPeerMain",
    "org.apache.zookeeper.server.ZooKeeperServerMain",
];

/// Compares `own` with each Apache server on this host that has the same configuration file or the
/// same `dataDir`.
#[must_use]
pub fn compare_with_running_apache(own: &ParsedConfig) -> Vec<FlagDifference> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let differences = processes.filter_map(|entry| compare_process(&entry.path(), own));
    differences.flatten().collect()
}

/// Returns `None` if `process`, a directory in `/proc`, is not such a server.
fn compare_process(process: &Path, own: &ParsedConfig) -> Option<Vec<FlagDifference>> {
    let pid: u32 = process.file_name()?.to_str()?.parse().ok()?;
    let command = read_list(&process.join("cmdline"));
    // A wrapper such as sudo has the JVM's arguments too.
    let program = Path::new(command.first()?).file_name()?.to_str()?;
    let is_main = |argument: &String| MAIN_CLASSES.contains(&argument.as_str());
    let main = command.iter().position(is_main);
    let main = main.filter(|_| program.starts_with("java"))?;

    let file = resolve(process, command.get(main + 1)?)?;
    let text = read_text(&file)?;
    let data_dir = system_properties(&[], &text).remove("zookeeper.dataDir");
    let data_dir = data_dir.and_then(|dir| resolve(process, &dir));
    if !is_same_file(&file, Path::new(&own.config.file))
        && !data_dir.is_some_and(|dir| is_same_file(&dir, &own.config.data_dir))
    {
        return None;
    }

    let environment = read_list(&process.join("environ"));
    let variable = |name| {
        let mut entries = environment.iter();
        let value = entries.find_map(|entry| entry.strip_prefix(name));
        split_jvm_arguments(value.unwrap_or_default())
    };
    let arguments = [
        variable("JAVA_TOOL_OPTIONS="),
        variable("JDK_JAVA_OPTIONS="),
        command[..main].to_vec(),
        variable("_JAVA_OPTIONS="),
    ];
    let arguments = arguments.into_iter().flatten();
    let expand = |argument| expand_option_file(process, argument);
    let arguments = Vec::from_iter(arguments.flat_map(expand));

    let mut differences = compare_flags(&arguments, &text, own, &super::jaas_text(&own.config));
    differences.extend(compare_umask(pid, own));
    let subject = format!("the running Apache server (pid {pid}) ");
    for difference in &mut differences {
        difference.message.insert_str(0, &subject);
    }
    Some(differences)
}

/// Reports if zkd would give new files a permission that the process `pid` withholds.
fn compare_umask(pid: u32, own: &ParsedConfig) -> Option<FlagDifference> {
    let umask = process_umask(&pid.to_string())?;
    let own_umask = own.config.process.umask.or_else(|| process_umask("self"))?;
    (umask & !own_umask != 0).then(|| {
        FlagDifference::warning(format!(
            "has the umask {umask:03o}, but zkd would use {own_umask:03o} if it were started like \
             this command; add `umask {umask:03o}` to java.env"
        ))
    })
}

/// Returns the umask of `process`, which is a name in `/proc`.
pub(super) fn process_umask(process: &str) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let (_, rest) = status.split_once("\nUmask:")?;
    u32::from_str_radix(rest.split_whitespace().next()?, 8).ok()
}

/// Returns the arguments in the file that `argument` names, or else `argument` itself.
fn expand_option_file(process: &Path, argument: String) -> Vec<String> {
    let path = ["@", "-XX:VMOptionsFile="]
        .iter()
        .find_map(|it| argument.strip_prefix(it));
    let Some(text) = path.and_then(|path| read_text(&resolve(process, path)?)) else {
        return vec![argument];
    };
    let lines = text.lines().map(split_jvm_arguments);
    let words = lines.flat_map(|line| line.into_iter().take_while(|word| !word.starts_with('#')));
    words.collect()
}

/// Returns the path under which this process finds the file that `process` calls `path`.
fn resolve(process: &Path, path: &str) -> Option<PathBuf> {
    let Some(relative) = path.strip_prefix('/') else {
        return Some(process.join("cwd").join(path));
    };
    // Only the process's own user and root may look into its root directory.
    let candidates = [process.join("root").join(relative), path.into()];
    candidates.into_iter().find(|it| it.exists())
}

fn read_text(path: &Path) -> Option<String> {
    super::read(Some(path).filter(|it| it.is_file())?).ok()
}

/// Reads a file of strings that end with NUL. The result is empty if the file cannot be read.
pub(super) fn read_list(path: &Path) -> Vec<String> {
    let bytes = fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    text.split_terminator('\0').map(str::to_owned).collect()
}

pub(super) fn is_same_file(a: &Path, b: &Path) -> bool {
    let id = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
    id(a).is_some_and(|a| Some(a) == id(b))
}
