//! Targets for what clients send and receive, and for redis.conf.

use holdfast_protocol::resp::{Answer, Batch, Limits, Protocol, ReplyWriter, RequestParser, quoting};
use holdfast_server::config::values::Values;
use holdfast_server::config::{directives, rewrite};
use holdfast_server::partitioned::place::Place;
use holdfast_server::partitioned::scored::Scored;
use holdfast_storage::rdb;
use holdfast_storage::types::value_format;

/// The requests that are parsed when `input` arrives in pieces of `piece` bytes, and whether the connection
/// would then be closed.
fn parsed_requests(input: &[u8], piece: usize, with_batches: bool) -> (Vec<Vec<Vec<u8>>>, bool) {
    let limits = Limits { bulk_max: 1 << 16, authenticated: input.len().is_multiple_of(2) };
    let (mut parser, mut buffer, mut requests) = (RequestParser::default(), Vec::new(), Vec::new());
    for piece in input.chunks(piece.max(1)) {
        buffer.extend_from_slice(piece);
        let mut start = 0;
        loop {
            let mut batch = Batch::default();
            if with_batches && parser.batch(&buffer[start..], &mut batch, &limits) {
                while let Some((arguments, length)) = batch.next_request() {
                    requests.push(arguments.iter().map(|argument| argument.to_vec()).collect());
                    start += length;
                }
                continue;
            }
            match parser.next(&buffer, &mut start, &limits) {
                Ok(Some(request)) => {
                    requests.push(request.arguments().iter().map(|argument| argument.to_vec()).collect());
                    start += request.length();
                }
                Ok(None) => break,
                Err(_) => return (requests, true),
            }
        }
        buffer.drain(..start);
    }
    (requests, false)
}

/// Requests must be the same however they arrive, and whether they are read one by one or in batches.
pub fn requests(input: &[u8]) {
    let whole = parsed_requests(input, input.len(), true);
    assert_eq!(parsed_requests(input, input.len(), false), whole);
    assert_eq!(parsed_requests(input, 1, true), whole);
    assert_eq!(parsed_requests(input, 7, true), whole);
    assert!(whole.0.iter().all(|request| !request.is_empty()), "a request has a name");
}

/// The end of the reply at the start of `bytes`; `None` when there is none.
fn reply_end(bytes: &[u8]) -> Option<usize> {
    let line = bytes.windows(2).position(|two| two == b"\r\n")?;
    let text = std::str::from_utf8(bytes.get(1..line)?).ok()?;
    let after = line + 2;
    match bytes[0] {
        b'+' | b'-' | b':' | b'_' | b'#' | b',' | b'(' => Some(after),
        b'$' | b'=' if text == "-1" => Some(after),
        b'$' | b'=' => {
            let end = after + text.parse::<usize>().ok()?;
            (bytes.get(end..end + 2)? == b"\r\n").then_some(end + 2)
        }
        b'*' if text == "-1" => Some(after),
        kind @ (b'*' | b'~' | b'>' | b'%') => {
            let count = text.parse::<usize>().ok()? * if kind == b'%' { 2 } else { 1 };
            (0..count).try_fold(after, |at, _| Some(at + reply_end(&bytes[at..])?))
        }
        _ => None,
    }
}

/// Everything that a command can reply must be a valid reply, in both versions of the protocol. What another
/// node replies is read without a panic, whatever it is.
pub fn replies(input: &[u8]) {
    let mut unread = input;
    while Answer::read(&mut unread).is_some() {}
    if let Some(place) = Place::from_word(input) {
        assert_eq!(place.to_word(), input);
    }
    if let Some(members) = Scored::read_list(input) {
        let mut list = Vec::new();
        members.into_iter().for_each(|member| member.write(&mut list));
        assert_eq!(list, input);
    }
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let mut rest = input;
        while let Some((&kind, after)) = rest.split_first() {
            let text = crate::checksums::next_part(&mut { after });
            let lossy = String::from_utf8_lossy(text);
            let number = text.iter().fold(0_i64, |number, byte| number.wrapping_mul(257) + i64::from(*byte));
            let mut out = Vec::new();
            let mut reply = ReplyWriter::new(&mut out, protocol);
            match kind % 12 {
                0 => reply.error(&lossy),
                1 => reply.integer(number),
                2 => reply.bulk(text),
                3 => reply.null(),
                4 => reply.null_array(),
                5 => reply.double(f64::from_bits(number as u64)),
                6 => reply.boolean(number & 1 == 1),
                7 => reply.verbatim(b"txt", text),
                8 => reply.bulk_integer(number),
                9 => {
                    reply.map(1);
                    reply.bulk(text);
                    reply.integer(number);
                }
                10 => {
                    let start = reply.begin_aggregate();
                    text.iter().for_each(|byte| reply.integer(i64::from(*byte)));
                    reply.end_array(start, text.len());
                }
                _ => {
                    reply.set(2);
                    reply.bulk(text);
                    reply.double(number as f64 / 3.0);
                }
            }
            let text = String::from_utf8_lossy(&out).into_owned();
            assert_eq!(reply_end(&out), Some(out.len()), "{protocol:?}, kind {}: {text:?}", kind % 12);
            rest = after;
        }
    }
}

/// A configuration that was accepted must be usable, and must be the same after CONFIG REWRITE.
pub fn redis_conf(input: &[u8]) {
    let read = |text: &[u8]| {
        let mut values = Values::default();
        for line in text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii) {
            let has_directive = line.first().is_some_and(|first| *first != b'#');
            let Some(args) = has_directive.then(|| quoting::split(line).ok()).flatten() else { continue };
            let args: Result<Vec<String>, _> = args.into_iter().map(String::from_utf8).collect();
            if let Ok(args) = args {
                drop(values.add_line(&args));
            }
        }
        values
    };
    let values = read(input);
    drop(values.config());
    let again = read(&rewrite::rewritten(b"", &values, ""));
    for place in 0..directives::DIRECTIVES.len() {
        let name = directives::DIRECTIVES[place].name;
        assert_eq!(again.text(place), values.text(place), "{name} after CONFIG REWRITE");
    }
}

/// `input` is the type and contents of a RESTORE payload; version and CRC are added here. A payload that can
/// be read must keep its value when it is written and read again.
pub fn redis_payload(input: &[u8]) {
    let Ok(value) = rdb::read(&rdb::seal(input.to_vec())) else { return };
    let Some(written) = rdb::write(value.as_ref(), 0) else { return };
    let again = rdb::read(&written).expect("what was written can be read");
    // Streams are written in an old form, without what Redis 8 has added.
    if !matches!(input[0], 26 | 27) {
        assert_eq!(value_format::encoded_len(value.as_ref()), value_format::encoded_len(again.as_ref()));
    }
}

/// `input` is an RDB file without its header. RESTORE must accept the payload of every key that is read from
/// it.
pub fn redis_file(input: &[u8]) {
    let file = [b"REDIS0014", input].concat();
    let mut reader = rdb::file::FileReader::new(&file[..]).expect("the head is right");
    while let Ok(Some(item)) = reader.next_item() {
        if let rdb::file::Item::Key(key) = item {
            assert!(key.payload.is_empty() || rdb::read(&key.payload).is_ok());
        }
    }
}
