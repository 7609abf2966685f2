//! Replies with their exact RESP types, to compare those of holdfast and of Redis.

use std::io::ErrorKind;

use crate::frame::{Frame, to_text};

/// A reply. Replies can be sorted, so that elements without an order can be compared.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reply {
    /// `+`.
    Simple(String),
    /// `-`.
    Error(String),
    /// `:`.
    Integer(i64),
    /// `$`.
    Bulk(String),
    /// `$-1`.
    NullBulk,
    /// `*-1`.
    NullArray,
    /// `_`.
    Null,
    /// `,`.
    Double(String),
    /// `#`.
    Boolean(bool),
    /// `=`.
    Verbatim(String),
    /// `*`.
    Array(Vec<Reply>),
    /// `~`.
    Set(Vec<Reply>),
    /// Keys and values, alternating.
    Map(Vec<Reply>),
    /// `>`.
    Push(Vec<Reply>),
}

impl Reply {
    /// The elements of an aggregate.
    pub fn elements(&mut self) -> Option<&mut Vec<Reply>> {
        match self {
            Self::Array(elements) | Self::Set(elements) | Self::Map(elements) | Self::Push(elements) => {
                Some(elements)
            }
            _ => None,
        }
    }

    /// The reply as a short text for tests: `nil`, `[1 a nil]`, and strings as they are.
    pub fn to_short_text(&self) -> String {
        match self {
            Self::Simple(text)
            | Self::Error(text)
            | Self::Bulk(text)
            | Self::Double(text)
            | Self::Verbatim(text) => text.clone(),
            Self::Integer(number) => number.to_string(),
            Self::Boolean(truth) => truth.to_string(),
            Self::NullBulk | Self::NullArray | Self::Null => "nil".to_owned(),
            Self::Array(elements) | Self::Set(elements) | Self::Map(elements) | Self::Push(elements) => {
                format!("[{}]", elements.iter().map(Self::to_short_text).collect::<Vec<_>>().join(" "))
            }
        }
    }

    /// Decodes the first reply in `bytes`. Returns it with its length, or `None` when it is not complete.
    /// Bytes that are not UTF-8 are escaped.
    ///
    /// # Panics
    /// When the bytes are not a reply.
    pub fn decode(bytes: &[u8]) -> Option<(Reply, usize)> {
        let mut rest = bytes;
        match Frame::read(&mut rest) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => None,
            frame => Some((frame.expect("a reply").into(), bytes.len() - rest.len())),
        }
    }
}

impl From<Frame> for Reply {
    fn from(frame: Frame) -> Self {
        let all = |elements: Vec<Frame>| elements.into_iter().map(Self::from).collect();
        match frame {
            Frame::Line(b'+', text) => Self::Simple(text),
            Frame::Line(b'-', text) => Self::Error(text),
            Frame::Line(b':', text) => Self::Integer(text.parse().expect("the parser has checked it")),
            Frame::Line(b',', text) => Self::Double(text),
            Frame::Line(b'#', text) => Self::Boolean(text == "t"),
            Frame::Line(b'$', _) => Self::NullBulk,
            Frame::Line(b'*', _) => Self::NullArray,
            Frame::Line(..) => Self::Null,
            Frame::Blob(b'=', bytes) => Self::Verbatim(to_text(bytes)),
            Frame::Blob(_, bytes) => Self::Bulk(to_text(bytes)),
            Frame::Aggregate(b'~', elements) => Self::Set(all(elements)),
            Frame::Aggregate(b'>', elements) => Self::Push(all(elements)),
            Frame::Aggregate(b'%', elements) => Self::Map(all(elements)),
            Frame::Aggregate(_, elements) => Self::Array(all(elements)),
        }
    }
}
