//! The XML of requests and responses.

use std::fmt::{Display, Write};

use http::header::CONTENT_TYPE;
use jiff::Timestamp;
use quick_xml::Reader;
use quick_xml::escape::resolve_xml_entity;
use quick_xml::events::Event;

use crate::error::{Code, Result, S3Error};
use crate::response::{Response, SetHeader};

const DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";
const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";
const MAX_DEPTH: usize = 8;
/// 10,000 parts, each with a number, an ETag and checksums.
const MAX_ELEMENTS: usize = 60_000;

/// A response body under construction.
pub struct Document {
    root: &'static str,
    xml: String,
}

impl Document {
    pub fn new(root: &'static str) -> Self {
        Self { root, xml: format!("{DECLARATION}<{root} xmlns=\"{NAMESPACE}\">") }
    }

    pub fn without_namespace(root: &'static str) -> Self {
        Self { root, xml: format!("{DECLARATION}<{root}>") }
    }

    /// Appends markup that contains nothing from a client.
    pub fn markup(&mut self, markup: &'static str) -> &mut Self {
        self.xml.push_str(markup);
        self
    }

    pub fn element(&mut self, name: &str, content: impl FnOnce(&mut Self)) -> &mut Self {
        self.xml.extend(["<", name, ">"]);
        content(self);
        self.xml.extend(["</", name, ">"]);
        self
    }

    pub fn text(&mut self, name: &str, text: &str) -> &mut Self {
        self.element(name, |document| escape(text, &mut document.xml))
    }

    /// For numbers and other values that need no escaping.
    pub fn value(&mut self, name: &str, value: impl Display) -> &mut Self {
        self.element(name, |document| {
            let _ = write!(document.xml, "{value}");
        })
    }

    /// In whole seconds, so that it equals `Last-Modified`.
    pub fn time(&mut self, name: &str, ms: u64) -> &mut Self {
        let time = Timestamp::from_second((ms / 1000) as i64).unwrap_or_default();
        self.value(name, format_args!("{time:.3}"))
    }

    pub fn etag(&mut self, etag: &str) -> &mut Self {
        self.element("ETag", |document| {
            escape(etag, &mut document.markup("&quot;").xml);
            document.markup("&quot;");
        })
    }

    /// An element that names the app as an owner.
    pub fn account(&mut self, name: &str, app: &str) -> &mut Self {
        self.element(name, |document| {
            document.text("ID", app).text("DisplayName", app);
        })
    }

    pub fn response(mut self) -> Response {
        self.xml.extend(["</", self.root, ">"]);
        let mut response = Response::new(self.xml.into());
        response.set_static(CONTENT_TYPE, "application/xml");
        response
    }
}

/// Like S3, it writes control characters as references, although XML 1.0 forbids most of them.
/// Clients avoid them with `encoding-type=url`.
fn escape(text: &str, xml: &mut String) {
    for character in text.chars() {
        match character {
            '&' => xml.push_str("&amp;"),
            '<' => xml.push_str("&lt;"),
            '>' => xml.push_str("&gt;"),
            '\0'..='\x1f' | '\u{85}' | '\u{2028}' => {
                let _ = write!(xml, "&#x{:x};", u32::from(character));
            }
            _ => xml.push(character),
        }
    }
}

/// An element of a request body, without its namespace and attributes.
#[derive(Debug, Default)]
pub struct Element {
    name: String,
    /// Never trimmed, because keys may begin or end with white space.
    text: String,
    children: Vec<Element>,
}

impl Element {
    /// Parses a document whose root is `root`. A DTD is refused.
    pub fn parse(bytes: &[u8], root: &str) -> Result<Self> {
        let document = str::from_utf8(bytes).ok().and_then(parse_document);
        match document.map(|document| <[Self; 1]>::try_from(document.children)) {
            Some(Ok([element])) if element.name == root => Ok(element),
            _ => Err(malformed(&format!("expected a well-formed <{root}> document"))),
        }
    }

    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    pub fn text_of<'a>(&'a self, child: &'a str) -> Option<&'a str> {
        self.all(child).next().map(|child| child.text.as_str())
    }
}

pub fn malformed(reason: &str) -> S3Error {
    Code::MalformedXML.because(format!("the XML body is invalid: {reason}"))
}

fn parse_document(text: &str) -> Option<Element> {
    let mut reader = Reader::from_str(text);
    reader.config_mut().expand_empty_elements = true;
    let (mut current, mut parents, mut count) = (Element::default(), Vec::new(), 0);
    loop {
        match reader.read_event().ok()? {
            Event::Start(start) if parents.len() < MAX_DEPTH && count < MAX_ELEMENTS => {
                let name = start.local_name().into_inner().to_owned();
                parents
                    .push(std::mem::replace(&mut current, Element { name, ..Element::default() }));
                count += 1;
            }
            Event::End(_) => {
                let child = std::mem::replace(&mut current, parents.pop()?);
                current.children.push(child);
            }
            Event::Text(text) => current.text.push_str(&text),
            Event::CData(text) => current.text.push_str(&text),
            Event::GeneralRef(reference) => match reference.resolve_char_ref().ok()? {
                Some(character) => current.text.push(character),
                None => current.text.push_str(resolve_xml_entity(&reference)?),
            },
            Event::Decl(_) | Event::Comment(_) | Event::PI(_) => {}
            Event::Eof => return parents.is_empty().then_some(current),
            Event::Start(_) | Event::Empty(_) | Event::DocType(_) => return None,
        }
    }
}
