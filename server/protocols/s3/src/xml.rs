//! The XML documents of requests and responses, as trees.
//!
//! S3 needs only a part of XML: an element has either text or children. The parser limits the depth and the number of
//! elements, because its input comes from clients.

use std::borrow::Cow;
use std::fmt::{Display, Write};
use std::str::FromStr;

use quick_xml::Reader;
use quick_xml::escape::resolve_xml_entity;
use quick_xml::events::Event;
use serde::{Deserialize, Serialize};

use crate::error::{Code, Error, Result};

pub const MAX_DEPTH: usize = 8;
/// A list of 10,000 parts has less than half as many.
const MAX_ELEMENTS: usize = 100_000;
/// The memory of a parsed element, including the unused capacity of its parent.
const ELEMENT_BYTES: usize = 256;

#[derive(Clone, Default, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("Element")]
pub struct Element {
    /// In a response, attributes may follow the name.
    pub name: Cow<'static, str>,
    pub text: String,
    pub children: Vec<Element>,
}

pub fn element(name: impl Into<Cow<'static, str>>) -> Element {
    Element { name: name.into(), ..Element::default() }
}

/// Estimates the memory of [`Element::parse`].
pub fn parsed_size(body: &[u8]) -> usize {
    body.len() + ELEMENT_BYTES * memchr::memchr_iter(b'<', body).take(MAX_ELEMENTS).count()
}

impl Element {
    /// Ignores attributes and namespaces. A document type is an error, so no entity can be defined.
    pub fn parse(body: &[u8], root: &str) -> Result<Self> {
        let parsed = str::from_utf8(body).ok().and_then(Self::parse_text);
        parsed.filter(|parsed| parsed.name == root).ok_or_else(malformed)
    }

    fn parse_text(text: &str) -> Option<Self> {
        let mut reader = Reader::from_str(text);
        reader.config_mut().expand_empty_elements = true;
        // The stack of unclosed elements. Its bottom is a placeholder, whose only child will be the root.
        let mut open = vec![Self::default()];
        let mut count = 0;
        loop {
            let depth = open.len();
            let current = &mut open.last_mut()?.text;
            match reader.read_event().ok()? {
                Event::Start(start) if depth <= MAX_DEPTH && count < MAX_ELEMENTS => {
                    count += 1;
                    open.push(element(start.local_name().into_inner().to_owned()));
                }
                Event::End(_) => {
                    let mut ended = open.pop()?;
                    if !ended.children.is_empty() {
                        ended.text = String::new();
                    }
                    open.last_mut()?.children.push(ended);
                }
                Event::Text(text) => current.push_str(&text.into_inner()),
                Event::CData(text) => current.push_str(&text.into_inner()),
                Event::GeneralRef(reference) => match reference.resolve_char_ref().ok()? {
                    Some(character) => current.push(character),
                    None => current.push_str(resolve_xml_entity(&reference.into_inner())?),
                },
                Event::Decl(_) | Event::Comment(_) => {}
                Event::Eof if depth == 1 => {
                    let [root] = open.pop()?.children.try_into().ok()?;
                    return Some(root);
                }
                _ => return None,
            }
        }
    }

    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    pub fn count_elements(&self) -> usize {
        1 + self.children.iter().map(Self::count_elements).sum::<usize>()
    }

    pub fn find(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|child| child.name == name)
    }

    pub fn text_of(&self, name: &str) -> Option<&str> {
        self.find(name).map(|child| child.text.as_str())
    }

    pub fn required(&self, name: &str) -> Result<&str> {
        self.text_of(name).ok_or_else(malformed)
    }

    /// Returns `None` if the child is absent, and an error if its text is invalid.
    pub fn value_of<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        self.text_of(name).map(|text| text.trim().parse().map_err(|_| malformed())).transpose()
    }

    /// A setting that is ignored could delete or reveal data. So an unknown element is an error.
    pub fn allow_only(&self, names: &[&str]) -> Result<&Self> {
        let is_known = |child: &Self| names.contains(&&*child.name);
        if self.children.iter().all(is_known) { Ok(self) } else { Err(malformed()) }
    }

    pub fn child(self, child: Self) -> Self {
        self.children([child])
    }

    pub fn children(mut self, children: impl IntoIterator<Item = Self>) -> Self {
        self.children.extend(children);
        self
    }

    /// Appends a child that has only text.
    pub fn with(self, name: impl Into<Cow<'static, str>>, value: impl Display) -> Self {
        self.child(Self { text: value.to_string(), ..element(name) })
    }

    pub fn with_some(self, name: impl Into<Cow<'static, str>>, value: Option<impl Display>) -> Self {
        self.children(value.map(|value| Self { text: value.to_string(), ..element(name) }))
    }

    pub fn to_document(&self) -> String {
        let mut text = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n".to_owned();
        let namespace = " xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"";
        self.write(if self.name == "Error" { "" } else { namespace }, &mut text);
        text
    }

    fn write(&self, attributes: &str, out: &mut String) {
        out.extend(["<", &self.name, attributes, ">"]);
        for character in self.text.chars() {
            match character {
                '<' => out.push_str("&lt;"),
                '>' => out.push_str("&gt;"),
                '&' => out.push_str("&amp;"),
                '\0'..='\x1f' => _ = write!(out, "&#x{:x};", u32::from(character)),
                _ => out.push(character),
            }
        }
        for child in &self.children {
            child.write("", out);
        }
        let name = self.name.split_once(' ').map_or(&*self.name, |(name, _attributes)| name);
        out.extend(["</", name, ">"]);
    }
}

pub fn malformed() -> Error {
    Code::MalformedXML.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_key_is_kept_exactly() {
        let document = element("Delete").with("Key", " a<&>\r\n\x01é ");
        assert_eq!(Element::parse(document.to_document().as_bytes(), "Delete"), Ok(document));
    }

    #[test]
    fn entities_deep_trees_and_incomplete_documents_are_refused() {
        let deep = "<a>".repeat(MAX_DEPTH + 1) + &"</a>".repeat(MAX_DEPTH + 1);
        for text in
            ["<!DOCTYPE a [<!ENTITY b 'c'>]><a/>", "<a>&b;</a>", "<a><b/>", "<a/><a/>", "<b/>", "", &deep]
        {
            assert_eq!(Element::parse(text.as_bytes(), "a"), Err(malformed()), "{text}");
        }
    }
}
