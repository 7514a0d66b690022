//! Text, paragraphs and tables in Markdown and in HTML. User data is never interpreted as markup.

use std::ops::Range;

use crate::{
    display::{counted, printable},
    excerpt::{parts, shortened},
};

/// A GitHub comment is limited to 65,536 characters, so Markdown has limits that HTML does not need.
const ROW_COUNT_MAX: usize = 30;
const CELL_LENGTH_MAX: usize = 200;
const SENTENCE_LENGTH_MAX: usize = 400;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Markup {
    Markdown,
    Html,
}

impl Markup {
    pub(crate) fn row_count_max(self) -> usize {
        if self == Self::Markdown { ROW_COUNT_MAX } else { usize::MAX }
    }

    /// A value or a name from the user's data.
    pub(crate) fn code(self, text: &str) -> String {
        if self == Self::Markdown {
            inline_code(text, CELL_LENGTH_MAX)
        } else {
            format!("<code>{}</code>", escaped(text))
        }
    }

    /// A sentence that may quote user data.
    pub(crate) fn sentence(self, text: &str) -> String {
        if self == Self::Markdown { inline_code(text, SENTENCE_LENGTH_MAX) } else { escaped(text) }
    }

    /// Text without user data.
    pub(crate) fn plain(self, text: &str) -> String {
        if self == Self::Markdown { text.to_owned() } else { escaped(text) }
    }

    /// A label, in HTML with a square in the colour of the CSS class `style`.
    pub(crate) fn keyed(self, style: &str, label: &str) -> String {
        match self {
            Self::Markdown => label.to_owned(),
            Self::Html => format!("<span class=\"name\"><span class=\"key {style}\"></span>{label}</span>"),
        }
    }

    /// Secondary markup, which in HTML has a line of its own.
    pub(crate) fn remark(self, content: &str) -> String {
        if self == Self::Markdown { format!(", {content}") } else { format!("<div class=\"soft\">{content}</div>") }
    }

    /// An old and a new value, of which either may be absent. HTML marks the part that differs.
    pub(crate) fn old_and_new(self, values: [Option<String>; 2]) -> String {
        let [old, new] = values.each_ref().map(|text| printable(text.as_deref().unwrap_or_default()));
        let has_both = values.iter().all(Option::is_some);
        let sides = ["old", "new"].into_iter().zip(&values).zip(parts(&old, &new));
        let sides = sides.filter(|((_, value), _)| value.is_some()).map(|((side, _), parts)| match self {
            Self::Markdown => format!("{side} {}", self.code(&parts.concat())),
            Self::Html => {
                let [start, part, end] = parts.map(escaped);
                let part = if has_both { format!("<mark>{part}</mark>") } else { part };
                format!(
                    "<div class=\"side {side}\"><span class=\"soft\">{side}</span><code>{start}{part}{end}</code></div>"
                )
            }
        });
        Vec::from_iter(sides).join(" ")
    }

    pub(crate) fn heading(self, title: &str) -> String {
        if self == Self::Markdown { format!("### {title}\n\n") } else { format!("<h2>{title}</h2>\n") }
    }

    /// `content` is markup.
    pub(crate) fn paragraph(self, content: &str) -> String {
        if self == Self::Markdown { format!("{content}\n\n") } else { format!("<p>{content}</p>\n") }
    }

    /// A sentence with a bold title.
    pub(crate) fn note(self, title: &str, text: &str) -> String {
        let title = if self == Self::Markdown { format!("**{title}:**") } else { format!("<strong>{title}:</strong>") };
        self.paragraph(&format!("{title} {}", self.sentence(text)))
    }

    /// Says how many items are not shown, if any.
    pub(crate) fn more(self, count: u64, noun: &str) -> String {
        if count == 0 { String::new() } else { self.paragraph(&format!("And {}.", counted(count, noun))) }
    }

    /// Empty without rows. The cells are markup, and the columns in `numbers` are aligned to the right.
    pub(crate) fn table<const N: usize>(
        self,
        title: Option<&str>,
        header: [&str; N],
        numbers: Range<usize>,
        rows: impl Iterator<Item = [String; N]>,
    ) -> String {
        let line = |tag: &str, cells: [String; N]| match self {
            Self::Markdown => format!("| {} |\n", cells.join(" | ")),
            Self::Html => {
                let class = |column| if numbers.contains(&column) { " class=\"number\"" } else { "" };
                let cells = cells.iter().enumerate().map(|(at, cell)| format!("<{tag}{}>{cell}</{tag}>", class(at)));
                format!("<tr>{}</tr>\n", String::from_iter(cells))
            }
        };
        let heading = title.map(|title| self.heading(title)).unwrap_or_default();
        let header = line("th", header.map(str::to_owned));
        let body = String::from_iter(rows.map(|row| line("td", row)));
        match self {
            _ if body.is_empty() => body,
            Self::Markdown => {
                let rule = String::from_iter((0..N).map(|at| if numbers.contains(&at) { "--:|" } else { "---|" }));
                format!("{heading}{header}|{rule}\n{body}\n")
            }
            Self::Html => format!("{heading}<div class=\"wide\"><table>\n{header}{body}</table></div>\n"),
        }
    }
}

/// Escapes text for the element content and the quoted attributes of XML and HTML.
pub(crate) fn escaped(text: &str) -> String {
    let entities = [('&', "&amp;"), ('<', "&lt;"), ('>', "&gt;"), ('"', "&quot;"), ('\'', "&#39;")];
    entities.into_iter().fold(printable(text), |text, (character, entity)| text.replace(character, entity))
}

/// Formats text as Markdown code that is also safe in a table cell.
fn inline_code(text: &str, length_max: usize) -> String {
    let text = shortened(&printable(text), length_max);
    if text.is_empty() {
        return text;
    }
    // Markdown parsers disagree about these characters between backticks, and strip surrounding spaces.
    if !text.contains(['`', '|', '\\']) && text.trim() == text {
        return format!("`{text}`");
    }
    let is_safe = |character: char| character.is_ascii_alphanumeric() || !character.is_ascii();
    let encoded = text.chars().map(|it| if is_safe(it) { it.to_string() } else { format!("&#{};", u32::from(it)) });
    format!("<code>{}</code>", String::from_iter(encoded))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_escaped_as_inline_code() {
        let code = |text| Markup::Markdown.code(text);
        assert_eq!(code("items[*].price <b>"), "`items[*].price <b>`");
        assert_eq!(code("a|b`"), "<code>a&#124;b&#96;</code>");
        assert_eq!(code("a\nb"), "<code>a&#92;nb</code>");
        assert_eq!(code(" "), "<code>&#32;</code>");
    }
}
