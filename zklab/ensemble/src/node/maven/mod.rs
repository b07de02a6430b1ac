//! Downloads jars from Maven Central or its mirror, and caches them.
//!
//! curl and an installed Maven do the transfers, each with the user's own configuration, and each
//! is tried if the other fails. curl is faster, so it comes first unless Maven's settings go beyond
//! a plain mirror.
//!
//! Invariant: a file in the cache is complete, and has matched the repository's checksum.

mod curl;
mod settings;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs, io};

use indicatif::{ProgressBar, ProgressStyle};
use sha1::{Digest, Sha1};
use zklab_base::error::{ErrorContext, LabError};

use self::settings::MavenSettings;

const CENTRAL_URL: &str = "https://repo.maven.apache.org/maven2";
const MIRROR_VAR: &str = "ZKLAB_MAVEN_MIRROR";

/// Coordinates of a jar.
pub(super) struct Artifact<'a> {
    pub(super) group: &'a str,
    pub(super) name: &'a str,
    pub(super) version: &'a str,
}

impl Artifact<'_> {
    fn file_name(&self) -> String {
        format!("{}-{}.jar", self.name, self.version)
    }
}

/// A Maven repository and its local cache.
pub(super) struct Repository {
    url: String,
    /// `None` if the user has named the mirror, in which case Maven is not used.
    settings: Option<MavenSettings>,
    cache: PathBuf,
}

/// Program that transfers the jars.
#[derive(Clone, Copy)]
enum Downloader<'a> {
    Curl,
    Maven(&'a MavenSettings),
}

impl Repository {
    /// Returns the repository that the environment or `~/.m2/settings.xml` selects.
    pub(super) fn of_user() -> Result<Self, LabError> {
        let variable = |name| env::var(name).ok().filter(|it| !it.is_empty());
        let home = env::home_dir().unwrap_or_default();
        let named = variable(MIRROR_VAR);
        let read_settings = || MavenSettings::read(&home.join(".m2/settings.xml"));
        let settings = named.is_none().then(read_settings);
        let url = named.or_else(|| settings.as_ref()?.mirror.clone());
        let cache = variable("XDG_CACHE_HOME").map_or_else(|| home.join(".cache"), PathBuf::from);
        Ok(Self {
            url: url.unwrap_or_else(|| CENTRAL_URL.to_owned()),
            settings,
            cache: std::path::absolute(cache.join("zklab/jars"))
                .doing(|| "cannot find the cache directory".to_owned())?,
        })
    }

    /// Returns the paths of the jars, after downloading the missing ones.
    pub(super) fn fetch(
        &self,
        title: &str,
        jars: &[Artifact<'_>],
    ) -> Result<Vec<PathBuf>, LabError> {
        let path = |jar: &Artifact<'_>| self.cache.join(jar.file_name());
        let downloaders = match &self.settings {
            None => vec![Downloader::Curl],
            Some(settings) if settings.unsupported.is_empty() => {
                vec![Downloader::Curl, Downloader::Maven(settings)]
            }
            Some(settings) => vec![Downloader::Maven(settings), Downloader::Curl],
        };

        let missing = || Vec::from_iter(jars.iter().filter(|jar| !path(jar).is_file()));
        let mut reasons = Vec::new();
        for downloader in downloaders {
            let missing = missing();
            if missing.is_empty() {
                break;
            }

            let dir = WorkDir::create(&self.cache)?;
            let result = match downloader {
                Downloader::Curl => self.download_with_curl(&missing, &dir.0),
                Downloader::Maven(settings) => self.download_with_maven(&missing, settings, &dir.0),
            };
            reasons.extend(result.err());
        }

        if !missing().is_empty() {
            return Err(self.download_error(title, &reasons.join("; ")));
        }
        Ok(jars.iter().map(path).collect())
    }

    fn download_error(&self, title: &str, reason: &str) -> LabError {
        let advice = match self
            .settings
            .as_ref()
            .filter(|settings| !settings.unsupported.is_empty())
        {
            Some(settings) => format!(
                "{} has {}, which only Maven applies; make `mvn` work, or give curl a proxy in \
                 https_proxy and a password in ~/.netrc",
                settings.file.display(),
                settings.unsupported.join(", ")
            ),
            None if reason.contains("HTTP status 404") => {
                "check that the version is a complete one, such as 3.9.4".to_owned()
            }
            None => "check the connection, a proxy in https_proxy, and a mirror's password in \
                     ~/.netrc"
                .to_owned(),
        };

        let reason = hide_passwords(reason);
        LabError::environment(format!("cannot download {title}: {reason}")).hint(format!(
            "{advice}. Without access to Maven Central, set {MIRROR_VAR}, copy {} from another \
             host, or use apache:DIR with an unpacked release",
            self.cache.display()
        ))
    }

    fn download_with_curl(&self, jars: &[&Artifact<'_>], dir: &Path) -> Result<(), String> {
        let bar = progress_bar(jars.len());
        for jar in jars {
            let group = jar.group.replace('.', "/");
            let file = jar.file_name();
            bar.set_message(file.clone());
            let base = self.url.trim_end_matches('/');
            let url = format!("{base}/{group}/{}/{}/{file}", jar.name, jar.version);
            let get = |suffix: &str| {
                let url = format!("{url}{suffix}");
                curl::get(|| Command::new("curl"), &url, dir).map_err(|why| format!("{url}: {why}"))
            };

            // SHA-1 is the strongest checksum that every jar has.
            let bytes = get("")?;
            let checksum = get(".sha1")?;
            let digest = Sha1::digest(&bytes);
            let actual = String::from_iter(digest.iter().map(|byte| format!("{byte:02x}")));
            let checksum = checksum.trim_ascii().to_ascii_lowercase();
            if !checksum.starts_with(actual.as_bytes()) {
                return Err(format!("{url} does not match its checksum"));
            }

            fs::write(dir.join(&file), bytes)
                .and_then(|()| self.store(dir, jar))
                .map_err(|error| format!("cannot store {file}: {error}"))?;
            bar.inc(1);
        }
        Ok(())
    }

    fn download_with_maven(
        &self,
        jars: &[&Artifact<'_>],
        settings: &MavenSettings,
        dir: &Path,
    ) -> Result<(), String> {
        let bar = progress_bar(jars.len());
        bar.set_message("with Maven");

        let mut maven = Command::new("mvn");
        maven.args(["--batch-mode", "--quiet", "--strict-checksums"]);
        // Otherwise Maven repeats a failure for a day, without asking the repository.
        maven.arg("--update-snapshots");
        if settings.file.is_file() {
            // Java ignores `HOME`.
            maven.arg("--settings").arg(&settings.file);
        }
        maven.arg("org.apache.maven.plugins:maven-dependency-plugin:copy");

        let output = fs::write(dir.join("pom.xml"), copying_project(jars))
            .and_then(|()| maven.current_dir(dir).stdin(Stdio::null()).output())
            .map_err(|error| format!("cannot run mvn: {error}"))?;
        if !output.status.success() {
            let text = [output.stdout, output.stderr].concat();
            let text = String::from_utf8_lossy(&text);
            let error = text.lines().find_map(|line| line.split_once("[ERROR]"));
            let error = error.map_or(&*text, |(_, error)| error);
            return Err(format!("mvn: {}", error.trim()));
        }

        let stored = jars.iter().try_for_each(|jar| self.store(dir, jar));
        stored.map_err(|error| format!("cannot store the jars from mvn: {error}"))
    }

    /// Moves a verified jar from `dir` to the cache.
    fn store(&self, dir: &Path, jar: &Artifact<'_>) -> io::Result<()> {
        let file = dir.join(jar.file_name());
        fs::File::open(&file)?.sync_all()?;
        fs::rename(file, self.cache.join(jar.file_name()))
    }
}

/// Directory in the cache for unfinished downloads. Dropping it removes it.
struct WorkDir(PathBuf);

impl WorkDir {
    fn create(cache: &Path) -> Result<Self, LabError> {
        // Containers that share the cache can have the same thread ids.
        let name = format!(
            "{}-{}.part",
            nix::unistd::gettid(),
            zklab_base::clock::now_us()
        );
        let dir = cache.join(name);
        fs::create_dir_all(&dir)
            .doing(|| format!("cannot write to {}", cache.display()))
            .map_err(|failure| failure.hint("set XDG_CACHE_HOME to a writable directory"))?;
        Ok(Self(dir))
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        // A leftover is never read.
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn progress_bar(count: usize) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len}  downloading {msg}");
    ProgressBar::new(count as u64).with_style(style.expect("the template is valid"))
}

/// Returns a POM with which `dependency:copy` puts the jars into the project's directory.
fn copying_project(jars: &[&Artifact<'_>]) -> String {
    let items = String::from_iter(jars.iter().map(|jar| {
        format!(
            "<artifactItem><groupId>{}</groupId><artifactId>{}</artifactId>\
             <version>{}</version></artifactItem>",
            jar.group, jar.name, jar.version
        )
    }));
    format!(
        "<project><modelVersion>4.0.0</modelVersion><groupId>zklab</groupId>\
         <artifactId>download</artifactId><version>1</version><packaging>pom</packaging>\
         <build><plugins><plugin><artifactId>maven-dependency-plugin</artifactId><configuration>\
         <outputDirectory>${{project.basedir}}</outputDirectory>\
         <artifactItems>{items}</artifactItems></configuration></plugin></plugins></build></project>"
    )
}

/// Removes the user and password from the URLs in a message.
fn hide_passwords(text: &str) -> String {
    let words = text.split(' ').map(|word| {
        let url = word.split_once("://");
        match url.and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?.1))) {
            Some((scheme, rest)) => format!("{scheme}://{rest}"),
            None => word.to_owned(),
        }
    });
    Vec::from_iter(words).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_verified_jar_is_cached_and_it_is_downloaded_once() {
        let dir = tempfile::tempdir().unwrap();
        let repository = Repository {
            url: format!("file://{}/", dir.path().display()),
            settings: None,
            cache: dir.path().join("cache"),
        };
        let fetch = || {
            repository.fetch(
                "C",
                &[Artifact {
                    group: "a.b",
                    name: "c",
                    version: "1",
                }],
            )
        };
        assert!(fetch().unwrap_err().hint.unwrap().contains(MIRROR_VAR));
        let remote = dir.path().join("a/b/c/1");
        fs::create_dir_all(&remote).unwrap();
        let checksum = "A9993E364706816ABA3E25717850C26C9CD0D89D  c-1.jar\r\n";
        fs::write(remote.join("c-1.jar.sha1"), checksum).unwrap();
        fs::write(remote.join("c-1.jar"), "ab").unwrap();
        assert!(fetch().unwrap_err().cause.contains("checksum"));
        fs::write(remote.join("c-1.jar"), "abc").unwrap();
        fetch().unwrap();
        fs::remove_dir_all(remote).unwrap();
        assert_eq!(fs::read(&fetch().unwrap()[0]).unwrap(), b"abc");
    }

    #[test]
    fn error_names_unsupported_settings_and_no_password() {
        let repository = Repository {
            url: String::new(),
            settings: Some(MavenSettings {
                unsupported: vec!["<proxy>".to_owned()],
                ..MavenSettings::default()
            }),
            cache: PathBuf::new(),
        };
        let error = repository.download_error("C", "mvn: (https://me:p@ss@host/a) failed");
        assert_eq!(
            error.cause,
            "cannot download C: mvn: (https://host/a) failed"
        );
        assert!(error.hint.unwrap().contains("has <proxy>"));
    }
}
