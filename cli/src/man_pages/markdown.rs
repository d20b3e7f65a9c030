//! Renders a page of the documentation as a manual page.

use pulldown_cmark::{Event, HeadingLevel, Options, Parser, Tag, TagEnd};
use roff::{Inline, Roff, bold, roman};

/// Appends Markdown to a manual page. Everything before the first `##` heading is skipped.
pub fn render_markdown(page: Roff, markdown: &str) -> String {
    let section_begins =
        |event: &Event<'_>| matches!(event, Event::Start(Tag::Heading { level: HeadingLevel::H2, .. }));
    let events = Parser::new_ext(markdown, Options::ENABLE_TABLES).skip_while(|event| !section_begins(event));
    let mut renderer =
        RoffRenderer { page, line: Vec::new(), bold: false, after_heading: false, first_cell: false };
    events.for_each(|event| renderer.event(event));
    renderer.page.to_roff()
}

struct RoffRenderer {
    page: Roff,
    line: Vec<Inline>,
    bold: bool,
    /// True directly after a heading or a list marker. The next text then needs no paragraph break.
    after_heading: bool,
    /// True in the first cell of a table row. This cell is rendered as a bold label for the rest of the row.
    first_cell: bool,
}

impl RoffRenderer {
    fn event(&mut self, event: Event<'_>) {
        match event {
            Event::Start(tag) => self.start(&tag),
            Event::End(tag) => self.end(tag),
            Event::Code(text) => self.line.push(bold(text)),
            Event::Text(text) if self.bold => self.line.push(bold(text)),
            Event::Text(text) => self.line.push(roman(text)),
            Event::SoftBreak | Event::HardBreak => self.line.push(roman("\n")),
            _ => {}
        }
    }

    fn start(&mut self, tag: &Tag<'_>) {
        match tag {
            Tag::Paragraph if !std::mem::take(&mut self.after_heading) => self.control("PP", []),
            Tag::Item => {
                self.control("IP", ["\\(bu", "2"]);
                self.after_heading = true;
            }
            Tag::CodeBlock(_) => {
                self.control("PP", []);
                self.control("RS", ["2"]);
                self.control("nf", []);
            }
            Tag::TableRow => {
                self.control("TP", []);
                (self.first_cell, self.bold) = (true, true);
            }
            Tag::TableCell if !self.line.is_empty() => self.line.push(roman("\n")),
            Tag::Strong => self.bold = true,
            _ => {}
        }
    }

    fn end(&mut self, tag: TagEnd) {
        match tag {
            TagEnd::Heading(_) => {
                let title: String = self.line.drain(..).map(text_of).collect();
                self.control("SH", [title.to_uppercase().as_str()]);
                self.after_heading = true;
            }
            TagEnd::CodeBlock => {
                // Remove the trailing newline of the code block, because `flush` adds one.
                if let Some(Inline::Roman(text)) = self.line.last_mut() {
                    text.truncate(text.trim_end().len());
                }
                self.flush();
                self.control("fi", []);
                self.control("RE", []);
            }
            TagEnd::TableHead => self.line.clear(),
            TagEnd::TableCell if std::mem::take(&mut self.first_cell) => {
                self.bold = false;
                self.flush();
            }
            TagEnd::Strong => self.bold = false,
            TagEnd::Paragraph | TagEnd::TableRow => self.flush(),
            TagEnd::Item => {
                self.flush();
                self.after_heading = false;
            }
            _ => {}
        }
    }

    fn control<const N: usize>(&mut self, name: &str, arguments: [&str; N]) {
        self.flush();
        self.page.control(name, arguments);
    }

    fn flush(&mut self) {
        if !self.line.is_empty() {
            self.page.text(std::mem::take(&mut self.line));
        }
    }
}

fn text_of(inline: Inline) -> String {
    match inline {
        Inline::Roman(text) | Inline::Italic(text) | Inline::Bold(text) => text,
        Inline::LineBreak => "\n".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_what_the_documentation_uses() {
        let markdown = "# Title\n\nLeft out.\n\n## A part\n\nOne `--flag` of\n**two** [words](x.md).\n\n.dot\n\n\
                        - an item\n  goes on\n\n| a | b |\n|---|---|\n| `x` | y-z |\n\n```sh\nls -l \\\n```\n\nEnd.\n";
        let body = render_markdown(Roff::new(), markdown);
        let expected = ".SH \"A PART\"\nOne \\fB\\-\\-flag\\fR of\n\\fBtwo\\fR words.\n.PP\n\\&.dot\n.IP \\(bu 2\nan item\n\
                        goes on\n.TP\n\\fBx\\fR\ny\\-z\n.PP\n.RS 2\n.nf\nls \\-l \\\\\n.fi\n.RE\n.PP\nEnd.\n";
        assert_eq!(body, expected);
    }
}
