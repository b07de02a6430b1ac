//! Provides the jars of an Apache ZooKeeper release, for `--server apache:VERSION`.

use zklab_base::error::LabError;

use super::maven::{Artifact, Repository};

const GROUP: &str = "org.apache.zookeeper";
/// Group, version and names of the server's libraries. All releases since 3.4 run with these.
/// A release's POM would not suffice: it omits several of them.
const LIBRARIES: [(&str, &str, &str); 10] = [
    ("org.slf4j", "2.0.13", "slf4j-api slf4j-simple"),
    ("commons-io", "2.17.0", "commons-io"),
    ("commons-lang", "2.6", "commons-lang"),
    ("commons-cli", "1.5.0", "commons-cli"),
    ("io.dropwizard.metrics", "4.1.12.1", "metrics-core"),
    ("org.xerial.snappy", "1.1.10.5", "snappy-java"),
    (
        "io.netty",
        "4.1.137.Final",
        "netty-buffer netty-codec netty-common netty-handler netty-resolver netty-transport \
         netty-transport-classes-epoll netty-transport-native-unix-common",
    ),
    (
        "org.eclipse.jetty",
        "9.4.58.v20250814",
        "jetty-http jetty-io jetty-security jetty-server jetty-servlet jetty-util",
    ),
    ("javax.servlet", "3.1.0", "javax.servlet-api"),
    (
        "com.fasterxml.jackson.core",
        "2.18.2",
        "jackson-annotations jackson-core jackson-databind",
    ),
];

/// Returns true if `text` looks like a version, such as 3.9.4 or 3.5.4-beta.
pub(super) fn is_version(text: &str) -> bool {
    let (numbers, suffix) = text.split_once('-').unwrap_or((text, ""));
    numbers.split('.').all(|part| part.parse::<u8>().is_ok())
        && suffix.chars().all(|it| it.is_ascii_alphabetic())
}

/// Returns the class path of a release, and downloads the jars that are not cached.
pub(super) fn class_path(version: &str) -> Result<String, LabError> {
    let title = format!("Apache ZooKeeper {version}");
    let jars = Repository::of_user()?.fetch(&title, &artifacts(version))?;
    Ok(Vec::from_iter(jars.iter().map(|jar| jar.display().to_string())).join(":"))
}

fn artifacts(version: &str) -> Vec<Artifact<'_>> {
    let numbers = version
        .split(['.', '-'])
        .map_while(|it| it.parse::<u8>().ok());
    let own = match numbers.lt([3, 5, 5]) {
        true => "zookeeper",
        false => "zookeeper zookeeper-jute",
    };
    let groups = [(GROUP, version, own)].into_iter().chain(LIBRARIES);
    groups
        .flat_map(|(group, version, names)| {
            names.split(' ').map(move |name| Artifact {
                group,
                name,
                version,
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_not_versions() {
        assert!(
            ["3.9.4", "3.10.0", "3.5.4-beta"]
                .into_iter()
                .all(is_version)
        );
        assert!(
            !["", "..", "./3.9.4", "3.9.4/", "zk-3.9.4", "3-a/b"]
                .into_iter()
                .any(is_version)
        );
    }

    #[test]
    fn jute_is_a_separate_jar_since_3_5_5() {
        let has_jute = |version| {
            artifacts(version)
                .iter()
                .any(|it| it.name == "zookeeper-jute")
        };
        let found = ["3.4.14", "3.5.4-beta", "3.5.5", "3.10.0"].map(has_jute);
        assert_eq!(found, [false, false, true, true]);
    }
}
