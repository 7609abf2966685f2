//! Replies as text: numbered and typed for people, bare for scripts. Both layouts are those of `redis-cli`.

use redis::Value;

use crate::client::errors::text_of;
use crate::print::quoted;

/// The elements of an array, a set or a pushed message; the keys and values of a map, in turn.
fn elements(value: &Value) -> Option<Vec<&Value>> {
    match value {
        Value::Array(all) | Value::Set(all) | Value::Push { data: all, .. } => Some(all.iter().collect()),
        Value::Map(pairs) => Some(pairs.iter().flat_map(|(key, value)| [key, value]).collect()),
        _ => None,
    }
}

/// The reply without types and quotes, one element on each line. It has no final line break.
pub(super) fn bare(value: &Value) -> Vec<u8> {
    match value {
        Value::BulkString(bytes) => bytes.clone(),
        Value::SimpleString(text) | Value::VerbatimString { text, .. } => text.clone().into(),
        Value::Okay => b"OK".into(),
        Value::Int(number) => number.to_string().into(),
        Value::Double(number) => number.to_string().into(),
        Value::Boolean(truth) => u8::from(*truth).to_string().into(),
        Value::BigNumber(digits) => digits.to_string().into(),
        Value::ServerError(error) => text_of(error).into(),
        Value::Attribute { data, .. } => bare(data),
        _ => Vec::from_iter(elements(value).unwrap_or_default().into_iter().map(bare)).join(&b'\n'),
    }
}

/// The reply for a person. It has no final line break.
pub(super) fn typed(value: &Value) -> String {
    let kind = match value {
        Value::Nil => return "(nil)".into(),
        Value::BulkString(bytes) => return quoted(bytes),
        Value::Int(_) | Value::BigNumber(_) => "(integer) ",
        Value::Double(_) => "(double) ",
        Value::Boolean(_) => "(boolean) ",
        Value::ServerError(_) => "(error) ",
        _ => "",
    };
    let Some(all) = elements(value) else {
        return format!("{kind}{}", String::from_utf8_lossy(&bare(value)));
    };
    if all.is_empty() {
        return "(empty array)".into();
    }
    let width = all.len().to_string().len();
    let indent = format!("\n{}", " ".repeat(width + 2));
    let lines =
        (1..).zip(all).map(|(number, it)| format!("{number:width$}) {}", typed(it).replace('\n', &indent)));
    Vec::from_iter(lines).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_replies_are_numbered_for_people_and_flat_for_scripts() {
        let reply = b"*4\r\n$2\r\na\xff\r\n*2\r\n:1\r\n$-1\r\n*0\r\n-ERR no\r\n";
        let reply = redis::parse_redis_value(reply).unwrap();
        assert_eq!(
            typed(&reply),
            "1) \"a\\xff\"\n2) 1) (integer) 1\n   2) (nil)\n3) (empty array)\n4) (error) ERR no"
        );
        assert_eq!(bare(&reply), b"a\xff\n1\n\n\nERR no");
    }
}
