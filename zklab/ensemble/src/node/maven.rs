//! Downloads jars from Maven Central or its mirror, and caches them.
//!
//! curl does the transfer, so the host's proxy variables, certificates and `.netrc` apply.
//! Invariant: a file in the cache is complete, and has matched the repository's checksum.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use indicatif::{ProgressBar, ProgressStyle};
use sha1::{Digest, Sha1};

use crate::error::{ErrorContext, LabError};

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
    cache: PathBuf,
}

impl Repository {
    /// Returns the repository that the environment or `~/.m2/settings.xml` selects.
    pub(super) fn of_user() -> Result<Self, LabError> {
        let variable = |name| env::var(name).ok().filter(|it| !it.is_empty());
        let home = env::home_dir().unwrap_or_default();
        let url = match variable(MIRROR_VAR) {
            Some(url) => Some(url),
            None => read_mirror(&home.join(".m2/settings.xml"))?,
        };
        let cache = variable("XDG_CACHE_HOME").map_or_else(|| home.join(".cache"), PathBuf::from);
        Ok(Self {
            url: url.unwrap_or_else(|| CENTRAL_URL.to_owned()),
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
        let missing = Vec::from_iter(jars.iter().filter(|jar| !path(jar).is_file()));
        let style = ProgressStyle::with_template("{bar:30} {pos}/{len}  downloading {msg}");
        let bar = ProgressBar::new(missing.len() as u64)
            .with_style(style.expect("the template is valid"));
        for jar in missing {
            bar.set_message(jar.file_name());
            let bytes = self.download(jar).map_err(|reason| {
                let advice = match reason.contains("error: 404") {
                    true => "check that the version is a complete one, such as 3.9.4",
                    false => "check the connection, and a mirror's password in ~/.netrc",
                };
                LabError::environment(format!("cannot download {title}: {reason}")).hint(format!(
                    "{advice}. Without access to Maven Central, set {MIRROR_VAR}, copy {} from \
                     another host, or use apache:DIR with an unpacked release",
                    self.cache.display()
                ))
            })?;
            self.store(&path(jar), &bytes)?;
            bar.inc(1);
        }
        Ok(jars.iter().map(path).collect())
    }

    fn download(&self, jar: &Artifact<'_>) -> Result<Vec<u8>, String> {
        let (group, file) = (jar.group.replace('.', "/"), jar.file_name());
        let base = self.url.trim_end_matches('/');
        let url = format!("{base}/{group}/{}/{}/{file}", jar.name, jar.version);
        // The URL of a mirror may contain a password.
        let shown = url.rsplit('@').next().unwrap_or_default();
        let get = |suffix: &str| {
            curl(&format!("{url}{suffix}")).map_err(|reason| format!("{shown}{suffix}: {reason}"))
        };
        // SHA-1 is the strongest checksum that every jar has.
        let (bytes, checksum) = (get("")?, get(".sha1")?);
        let actual = String::from_iter(Sha1::digest(&bytes).iter().map(|it| format!("{it:02x}")));
        if !checksum
            .trim_ascii()
            .to_ascii_lowercase()
            .starts_with(actual.as_bytes())
        {
            return Err(format!("{shown} does not match its checksum"));
        }
        Ok(bytes)
    }

    fn store(&self, path: &Path, bytes: &[u8]) -> Result<(), LabError> {
        let stored = fs::create_dir_all(&self.cache).and_then(|()| {
            let writer = nix::unistd::gettid();
            let partial = path.with_extension(format!("{writer}.part"));
            fs::write(&partial, bytes)?;
            fs::File::open(&partial)?.sync_all()?;
            fs::rename(partial, path)
        });
        stored
            .doing(|| format!("cannot write {}", path.display()))
            .map_err(|failure| failure.hint("set XDG_CACHE_HOME to a writable directory"))
    }
}

fn curl(url: &str) -> Result<Vec<u8>, String> {
    let output = Command::new("curl")
        .args([
            "--fail",
            "--silent",
            "--show-error",
            "--location",
            "--globoff",
        ])
        .args([
            "--netrc-optional",
            "--connect-timeout",
            "20",
            "--speed-time",
            "60",
        ])
        .args(["--url", url])
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("cannot run curl, which must be installed: {error}"))?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr);
        return Err(text.lines().next().unwrap_or("curl failed").to_owned());
    }
    Ok(output.stdout)
}

/// Returns the URL of the mirror of Maven Central in a settings file, by Maven's rules.
fn read_mirror(file: &Path) -> Result<Option<String>, LabError> {
    let Ok(bytes) = fs::read(file) else {
        return Ok(None);
    };
    let text = String::from_utf8_lossy(&bytes);
    let settings = roxmltree::Document::parse(text.trim_start()).map_err(|error| {
        LabError::environment(format!("cannot read {}: {error}", file.display()))
            .hint(format!("correct the file, or set {MIRROR_VAR}"))
    })?;
    let mirrors = settings
        .descendants()
        .filter(|it| it.has_tag_name("mirror"));
    let matching = mirrors.filter_map(|mirror| {
        let field = |name| {
            Some(
                mirror
                    .children()
                    .find(|it| it.has_tag_name(name))?
                    .text()?
                    .trim(),
            )
        };
        let patterns = field("mirrorOf")?;
        let has = |pattern| patterns.split(',').any(|it| it.trim() == pattern);
        let applies = ["central", "*", "external:*"].into_iter().any(has) && !has("!central");
        applies.then_some((patterns, field("url")?))
    });
    let best = matching.min_by_key(|(patterns, _)| *patterns != "central");
    Ok(best.map(|(_, url)| expand_variables(url)))
}

fn expand_variables(text: &str) -> String {
    env::vars_os().fold(text.to_owned(), |text, (name, value)| {
        text.replace(
            &format!("${{env.{}}}", name.display()),
            &value.to_string_lossy(),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_verified_jar_is_cached_and_it_is_downloaded_once() {
        let dir = tempfile::tempdir().unwrap();
        let repository = Repository {
            url: format!("file://{}/", dir.path().display()),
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
    fn mirror_is_chosen_as_maven_does() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let choose = |patterns: &[&str]| {
            let entry =
                |of| format!("<mirror><mirrorOf>{of}</mirrorOf><url>\r\n{of} </url></mirror>");
            let mirrors = String::from_iter(patterns.iter().map(entry));
            let text = format!(
                "\u{feff}<settings xmlns='m'><!--{}--><mirrors>{mirrors}</mirrors></settings>",
                entry(&"central")
            );
            fs::write(&file, text).unwrap();
            read_mirror(file.path()).unwrap()
        };
        assert_eq!(choose(&["other", "*,!central", "external:http:*"]), None);
        assert_eq!(choose(&["external:*", "*"]).unwrap(), "external:*");
        assert_eq!(choose(&["*", "central"]).unwrap(), "central");
        assert_eq!(expand_variables("${env.PATH}"), env::var("PATH").unwrap());
    }
}
