//! A small XML tree: what a CIB needs, with bounds. Comments and processing instructions are left out, text
//! is ignored (a CIB keeps everything in attributes).

use std::fmt::Write as _;

use quick_xml::Reader;
use quick_xml::events::attributes::Attribute;
use quick_xml::events::{BytesStart, Event};

use crate::ParseError;

/// Deepest nesting that is read.
const DEPTH_MAX: usize = 64;

/// Most elements that are read.
const ELEMENTS_MAX: usize = 1_000_000;

/// An element with its attributes, in document order, and the elements in it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Element {
    /// Its name.
    pub name: String,
    /// Attributes with their values unescaped.
    pub attributes: Vec<(String, String)>,
    /// Child elements.
    pub children: Vec<Element>,
}

impl Element {
    /// An element without children.
    #[must_use]
    pub fn new(name: &str, attributes: &[(&str, &str)]) -> Self {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Self {
            name: name.to_owned(),
            attributes: attributes.iter().map(owned).collect(),
            children: Vec::new(),
        }
    }

    /// The same with these children.
    #[must_use]
    pub fn with(mut self, children: Vec<Self>) -> Self {
        self.children = children;
        self
    }

    /// Reads a complete document; the error says what is wrong with it.
    ///
    /// # Errors
    /// If it is not well-formed, is cut, or exceeds the bounds.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let mut reader = Reader::from_str(text);
        let mut open: Vec<Self> = Vec::new();
        let mut root = None;
        let mut count = 0;
        loop {
            let (element, closed) = match reader.read_event()? {
                Event::Start(start) => (read_start(&start)?, false),
                Event::Empty(start) => (read_start(&start)?, true),
                Event::End(_) => (open.pop().ok_or(ParseError::Structure("unmatched closing tag"))?, true),
                Event::Eof if open.is_empty() => return root.ok_or(ParseError::Structure("no root element")),
                Event::Eof => return Err(ParseError::Structure("unexpected end of document")),
                Event::DocType(_) => return Err(ParseError::Structure("unexpected DOCTYPE declaration")),
                _ => continue,
            };
            if !is_name(&element.name) {
                return Err(ParseError::Structure("invalid element name"));
            }
            count += 1;
            if open.len() >= DEPTH_MAX || count > 2 * ELEMENTS_MAX {
                return Err(ParseError::Structure("nesting too deep or too many elements"));
            }
            if !closed {
                open.push(element);
            } else if let Some(parent) = open.last_mut() {
                parent.children.push(element);
            } else if root.replace(element).is_some() {
                return Err(ParseError::Structure("more than one root element"));
            }
        }
    }

    /// An attribute's value.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.attributes.iter().find(|(have, _)| have == name).map(|(_, value)| value.as_str())
    }

    /// Its `id`.
    #[must_use]
    pub fn id(&self) -> Option<&str> {
        self.get("id")
    }

    /// The first child of that name.
    #[must_use]
    pub fn child(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|child| child.name == name)
    }

    /// The children of that name.
    pub fn named<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// The element at that path of names below this one.
    #[must_use]
    pub fn at(&self, path: &[&str]) -> Option<&Self> {
        path.iter().try_fold(self, |element, name| element.child(name))
    }

    /// This element and all below it, outermost first.
    pub fn walk(&self) -> impl Iterator<Item = &Self> {
        let mut stack = vec![self];
        std::iter::from_fn(move || {
            let next = stack.pop()?;
            stack.extend(next.children.iter().rev());
            Some(next)
        })
    }

    /// Written out on one line.
    #[must_use]
    pub fn to_xml(&self) -> String {
        let mut out = String::new();
        self.write(&mut out);
        out
    }

    fn write(&self, out: &mut String) {
        // Writing to a string cannot fail.
        let _ = write!(out, "<{}", self.name);
        for (name, value) in &self.attributes {
            let Attribute { value, .. } = (name.as_str(), value.as_str()).into();
            let _ = write!(out, " {name}=\"{value}\"");
        }
        if self.children.is_empty() {
            out.push_str("/>");
            return;
        }
        out.push('>');
        for child in &self.children {
            child.write(out);
        }
        let _ = write!(out, "</{}>", self.name);
    }
}

/// The parser accepts any, even one that would be written as a closing tag.
fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || "_-.:".contains(c))
}

fn read_start(start: &BytesStart<'_>) -> Result<Element, ParseError> {
    let mut element = Element { name: start.name().as_ref().to_owned(), ..Element::default() };
    for attribute in start.attributes() {
        let attribute = attribute?;
        let value = attribute.normalized_value(quick_xml::XmlVersion::Implicit1_0)?;
        element.attributes.push((attribute.key.as_ref().to_owned(), value.into_owned()));
    }
    Ok(element)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_read_is_written_again() {
        let text = r#"<a x="1 &lt; 2 &amp; &quot;3&quot;"><b/><c y="ä&#10;&#9;"><d/></c></a>"#;
        let read = Element::parse(text).unwrap();
        assert_eq!(read.get("x"), Some("1 < 2 & \"3\""));
        assert_eq!(Element::parse(&read.to_xml()).unwrap(), read);
        assert_eq!(read.to_xml(), text);
        assert!(read.at(&["c", "d"]).is_some());
        assert_eq!(read.walk().map(|e| e.name.as_str()).collect::<Vec<_>>(), ["a", "b", "c", "d"]);
    }

    #[test]
    fn comments_and_text_do_not_matter() {
        let plain = Element::parse("<a><b/></a>").unwrap();
        assert_eq!(
            Element::parse("<?xml version=\"1.0\"?>\n<!-- <x/> -->\n<a>\n <!-- -- no -->t<b/></a>\n")
                .unwrap(),
            plain
        );
    }

    #[test]
    fn anything_else_is_refused() {
        let deep = "<a>".repeat(DEPTH_MAX + 1) + &"</a>".repeat(DEPTH_MAX + 1);
        let bad = ["", " ", "<a>", "<a></b>", "</a>", "<a/><b/>", "<a x=1/>", "<a x='1' x='2'/>", "x", &deep];
        for text in bad {
            assert!(Element::parse(text).is_err(), "{text}");
        }
        assert!(Element::parse("<!DOCTYPE a [<!ENTITY e \"x\">]><a/>").is_err());
        assert!(Element::parse("<a x='&e;'/>").is_err());
    }

    #[test]
    fn an_element_needs_a_name() {
        assert!(Element::parse("< />").is_err() && Element::parse("<a/ />").is_err());
        assert!(Element::parse("<xsi:rsc_op-1 />").is_ok());
    }
}
