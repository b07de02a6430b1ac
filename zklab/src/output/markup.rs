//! Builder for HTML, SVG and XML that escapes all text and attribute values.

use std::fmt::{self, Display, Write};

/// Attributes of an element, as pairs of name and value.
pub(crate) type Attributes<'a> = &'a [(&'a str, &'a dyn Display)];

/// An HTML, SVG or XML document under construction.
#[derive(Debug, Default)]
pub(crate) struct Markup {
    out: String,
}

/// Writer that escapes markup characters as entities, and replaces characters that XML does not
/// allow.
struct Escaped<'a>(&'a mut String);

impl Write for Escaped<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for c in text.chars() {
            match c {
                '&' => self.0.push_str("&amp;"),
                '<' => self.0.push_str("&lt;"),
                '>' => self.0.push_str("&gt;"),
                '"' => self.0.push_str("&quot;"),
                '\'' => self.0.push_str("&#39;"),
                '\t' | '\n' => self.0.push(c),
                '\0'..='\u{1f}' | '\u{7f}' | '\u{fffe}' | '\u{ffff}' => self.0.push('\u{fffd}'),
                c => self.0.push(c),
            }
        }
        Ok(())
    }
}

impl Markup {
    /// Appends trusted markup without escaping, such as a doctype or a built-in style sheet.
    pub(crate) fn raw(&mut self, markup: &str) -> &mut Self {
        self.out.push_str(markup);
        self
    }

    /// Appends escaped text.
    pub(crate) fn text(&mut self, text: impl Display) -> &mut Self {
        // Writing into a string cannot fail.
        let _ = write!(Escaped(&mut self.out), "{text}");
        self
    }

    fn begin(&mut self, tag: &str, attributes: Attributes<'_>) {
        self.out.push('<');
        self.out.push_str(tag);
        for (name, value) in attributes {
            self.out.push(' ');
            self.out.push_str(name);
            self.out.push_str("=\"");
            let _ = write!(Escaped(&mut self.out), "{value}");
            self.out.push('"');
        }
    }

    /// Opens an element.
    pub(crate) fn open(&mut self, tag: &str, attributes: Attributes<'_>) -> &mut Self {
        self.begin(tag, attributes);
        self.out.push('>');
        self
    }

    /// Closes an element.
    pub(crate) fn close(&mut self, tag: &str) -> &mut Self {
        self.out.push_str("</");
        self.out.push_str(tag);
        self.out.push_str(">\n");
        self
    }

    /// Appends an element that contains only text.
    pub(crate) fn element(
        &mut self,
        tag: &str,
        attributes: Attributes<'_>,
        text: impl Display,
    ) -> &mut Self {
        self.open(tag, attributes).text(text).close(tag)
    }

    /// Appends a self-closing element, as in SVG and XML.
    pub(crate) fn self_closing(&mut self, tag: &str, attributes: Attributes<'_>) -> &mut Self {
        self.begin(tag, attributes);
        self.out.push_str("/>\n");
        self
    }

    /// Appends an SVG shape with a tooltip.
    pub(crate) fn shape_with_tooltip(
        &mut self,
        tag: &str,
        attributes: Attributes<'_>,
        title: impl Display,
    ) -> &mut Self {
        self.open(tag, attributes)
            .open("title", &[])
            .text(title)
            .raw("</title>")
            .close(tag)
    }

    /// Returns the finished document.
    pub(crate) fn finish(self) -> String {
        self.out
    }
}

/// Formats a coordinate with at most three decimals and no trailing zeros.
pub(crate) fn format_coordinate(value: f64) -> String {
    let text = format!("{value:.3}");
    let text = text.trim_end_matches('0').trim_end_matches('.');
    if text == "-0" {
        "0".to_owned()
    } else {
        text.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_attributes_are_escaped() {
        let mut page = Markup::default();
        page.element(
            "p",
            &[("title", &"a\"b'<c>")],
            "<script>1 && 2</script>\u{1}",
        );
        assert_eq!(
            page.finish(),
            "<p title=\"a&quot;b&#39;&lt;c&gt;\">&lt;script&gt;1 &amp;&amp; 2&lt;/script&gt;\u{fffd}</p>\n"
        );
    }

    #[test]
    fn coordinates_are_short() {
        assert_eq!(format_coordinate(1.0), "1");
        assert_eq!(format_coordinate(1.250_04), "1.25");
        assert_eq!(format_coordinate(-0.000_01), "0");
        assert_eq!(format_coordinate(100.0), "100");
    }
}
