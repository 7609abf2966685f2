//! Replies that describe something, as trees of named values.

use holdfast_protocol::resp::ReplyWriter;

/// A part of a reply.
pub(crate) enum Item {
    Text(String),
    Count(usize),
    Number(f64),
    List(Vec<Item>),
    Map(Vec<(&'static str, Item)>),
    /// A map and a list of flags. In RESP2 the flags follow the pairs of the map.
    Field(Vec<(&'static str, Item)>, Vec<&'static str>),
}

pub(crate) fn text(text: &str) -> Item {
    Item::Text(text.to_owned())
}

pub(crate) fn texts(texts: &[impl AsRef<str>]) -> Item {
    Item::List(texts.iter().map(|one| text(one.as_ref())).collect())
}

impl Item {
    pub fn write(&self, reply: &mut ReplyWriter<'_>) {
        let write_pairs = |reply: &mut ReplyWriter<'_>, pairs: &[(&str, Self)]| {
            for (name, item) in pairs {
                reply.simple(name);
                item.write(reply);
            }
        };
        match self {
            Self::Text(text) => reply.bulk(text.as_bytes()),
            Self::Count(count) => reply.count(*count),
            Self::Number(number) => reply.double(*number),
            Self::List(items) => {
                reply.array(items.len());
                items.iter().for_each(|item| item.write(reply));
            }
            Self::Map(pairs) => {
                reply.map(pairs.len());
                write_pairs(reply, pairs);
            }
            Self::Field(pairs, flags) if reply.is_resp3() => {
                reply.map(pairs.len() + 1);
                write_pairs(reply, pairs);
                write_pairs(reply, &[("flags", texts(flags))]);
            }
            Self::Field(pairs, flags) => {
                reply.array(2 * pairs.len() + flags.len());
                write_pairs(reply, pairs);
                flags.iter().for_each(|flag| reply.simple(flag));
            }
        }
    }
}
