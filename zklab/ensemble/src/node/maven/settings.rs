//! Reads a plain mirror from Maven's `settings.xml`, and notes the settings that need Maven itself.

use std::path::{Path, PathBuf};
use std::{env, fs};

use roxmltree::{Document, Node};

/// Top-level elements that are applied here, or have no effect on a download.
const PLAIN_ELEMENTS: [&str; 4] = [
    "mirrors",
    "pluginGroups",
    "interactiveMode",
    "usePluginRegistry",
];

/// The user's Maven settings, as far as they concern downloads.
#[derive(Debug, Default)]
pub(super) struct MavenSettings {
    pub(super) file: PathBuf,
    /// URL of the mirror of Maven Central.
    pub(super) mirror: Option<String>,
    /// Descriptions of the settings that a download with curl would ignore.
    pub(super) unsupported: Vec<String>,
}

impl MavenSettings {
    /// Reads a settings file. A missing file has no settings.
    pub(super) fn read(file: &Path) -> Self {
        let mut settings = Self {
            file: std::path::absolute(file).unwrap_or_else(|_| file.to_owned()),
            ..Self::default()
        };
        let Ok(bytes) = fs::read(file) else {
            return settings;
        };
        match Document::parse(String::from_utf8_lossy(&bytes).trim_start()) {
            Ok(document) => settings.apply(document.root_element()),
            // Maven's parser accepts more, such as UTF-16 and the entities of HTML.
            Err(error) => (settings.unsupported).push(format!("XML that zklab rejects ({error})")),
        }
        settings
    }

    fn apply(&mut self, root: Node<'_, '_>) {
        for element in root.children().filter(Node::is_element) {
            let entry = element.first_element_child();
            let has_text = element.text().is_some_and(|text| !text.trim().is_empty());
            if !PLAIN_ELEMENTS.contains(&element.tag_name().name()) && (has_text || entry.is_some())
            {
                let name = entry.unwrap_or(element).tag_name().name();
                self.unsupported.push(format!("<{name}>"));
            }
        }
        let Some(mirror) = find_central_mirror(root) else {
            return;
        };
        self.mirror = field(mirror, "url").map(expand_variables);
        if field(mirror, "blocked") == Some("true") {
            self.unsupported.push("a blocked mirror".to_owned());
        }
        if self.mirror.as_ref().is_some_and(|url| url.contains("${")) {
            (self.unsupported).push("a property in the mirror's URL".to_owned());
        }
    }
}

/// Returns the mirror of Maven Central, by Maven's rules.
fn find_central_mirror<'a, 'i>(root: Node<'a, 'i>) -> Option<Node<'a, 'i>> {
    let mirrors = root.descendants().filter(|it| it.has_tag_name("mirror"));
    let matching = mirrors.filter(|mirror| {
        let patterns = field(*mirror, "mirrorOf").unwrap_or_default();
        let has = |pattern| patterns.split(',').any(|it| it.trim() == pattern);
        ["central", "*", "external:*"].into_iter().any(has) && !has("!central")
    });
    matching.min_by_key(|mirror| field(*mirror, "mirrorOf") != Some("central"))
}

fn field<'a>(element: Node<'a, '_>, name: &str) -> Option<&'a str> {
    let child = element.children().find(|it| it.has_tag_name(name))?;
    Some(child.text()?.trim())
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
    fn everything_beyond_a_plain_mirror_is_noted() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let unsupported = |content: &str| {
            fs::write(&file, format!("<settings>{content}</settings>")).unwrap();
            MavenSettings::read(file.path()).unsupported.join(", ")
        };
        let mirror = |it| format!("<mirrors><mirror><mirrorOf>*</mirrorOf>{it}</mirror></mirrors>");
        assert_eq!(unsupported(&mirror("<url>file:///a</url>")), "");
        assert_eq!(unsupported("<proxies> <!-- none --> </proxies>"), "");
        let several = "<proxies><proxy/></proxies><offline>true</offline>";
        assert_eq!(unsupported(several), "<proxy>, <offline>");
        assert!(unsupported(&mirror("<url>${repo}</url>")).contains("property"));
        assert!(unsupported(&mirror("<blocked>true</blocked>")).contains("blocked"));
        assert!(unsupported("&nbsp;").contains("XML"));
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
            MavenSettings::read(file.path()).mirror
        };
        assert_eq!(choose(&["other", "*,!central", "external:http:*"]), None);
        assert_eq!(choose(&["external:*", "*"]).unwrap(), "external:*");
        assert_eq!(choose(&["*", "central"]).unwrap(), "central");
        assert_eq!(expand_variables("${env.PATH}"), env::var("PATH").unwrap());
    }
}
