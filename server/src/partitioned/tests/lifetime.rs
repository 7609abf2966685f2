//! How partitioned sets begin and end, and how they come back from backups.

use holdfast_commands::partitioned_set::PART_COUNT;

use super::super::lifetime::{create_set, delete_if_ended, name_set};
use super::super::restore::Step;
use super::*;
use crate::partitioned::place::score_to_bytes;

#[test]
fn a_set_lives_as_long_as_its_key_whatever_the_key_is_called() {
    let (masters, directory) = (AllMasters::new(), Directory::new(SetId(8)));
    let slot = SlotId::from_key(b"{b}oard");
    let create = |id| wait(create_set(&masters, DatabaseId::ZERO, b"{b}oard", Directory::new(SetId(id))));
    let delete = || wait(delete_if_ended(&masters, slot, &[directory]));
    let open = || {
        let args = [b"EXISTS".to_vec(), directory.open_key(7)];
        masters.slots.borrow_mut().call(&args).to_short_text()
    };
    assert_eq!(create(8), Ok(()));
    assert_eq!(create(8), Ok(()), "a repeated request does no harm");
    assert_eq!(masters.searches.get(), 0, "the key's name is known");
    assert_eq!(create(9).unwrap_err().to_string(), "BUSYKEY Target key name already exists.");
    masters.slots.borrow_mut().run_dialogue("SET {b}set:x 1 => OK");
    for (command, reply) in [
        ("TYPE {b}oard", "zset"),
        ("EXISTS {b}oard", "1"),
        ("OBJECT ENCODING {b}oard", "partitioned"),
        ("EXPIRE {b}oard 1000", "1"),
        ("TTL {b}oard", "1000"),
        ("GET {b}oard", "WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("RENAME {b}oard {b}new", "OK"),
    ] {
        assert_eq!(masters.client(command).to_short_text(), reply, "{command}");
    }
    for command in [
        "ZADD {b}new 1 a",
        "ZCARD {b}new",
        "ZUNION 1 {b}new",
        "ZUNIONSTORE {b}c 1 {b}new",
        "ZRANGESTORE {b}c {b}new 0 1",
        "COPY {b}new {b}c",
        "DUMP {b}new",
        "SORT {b}new",
        "GEOADD {b}new 1 1 a",
        "MEMORY USAGE {b}new",
    ] {
        assert_eq!(masters.client(command), Reply::Error(CommandError::Partitioned.to_string()), "{command}");
    }
    assert_eq!((delete(), open()), (Ok(0), "1".to_owned()), "the set has a new name");
    assert_eq!(masters.client("ZUNIONSTORE {b}new 1 {b}none").to_short_text(), "0");
    assert_eq!((delete(), open()), (Ok(1), "0".to_owned()));
}

#[test]
fn a_set_comes_back_from_a_backup_part_by_part() {
    let (backup, cluster) = (AllMasters::new(), AllMasters::new());
    let directory = Directory { parts: 4, ..Directory::new(SetId(8)) };
    let run = |masters: &AllMasters, command: &str| {
        let words: Vec<Vec<u8>> = command.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        partitioned(masters, directory, &words, Protocol::Resp2)
    };
    assert_eq!(wait(create_set(&backup, DatabaseId::ZERO, b"board", directory)), Ok(()));
    let pairs: Vec<String> = (0..50).map(|number| format!("{number}.5 m{number}")).collect();
    assert_eq!(run(&backup, &format!("ZADD board {}", pairs.join(" "))), Ok(b":50\r\n".to_vec()));
    let listed = backup.client("HF.ZPARTS LIST 0").to_short_text();
    assert!(listed.contains("board") && listed.contains(&directory.id.to_string()), "{listed}");

    let restore = |words: &[&[u8]]| {
        wait(Step::parse(words, Some(directory))?.run(&cluster, DatabaseId::ZERO, b"board"))
    };
    let Answer::Bulk(found) = backup.answer("HF.ZPARTS FIND board") else { panic!("no directory") };
    assert_eq!(Directory::for_member(&found), Some(directory));
    assert_eq!(restore(&[b"DIRECTORY", &found]), Ok(()));
    for part in 0..directory.parts {
        let number = part.to_string();
        let step = |words: &[&[u8]]| restore(&[&[b"PART", number.as_bytes()][..], words].concat());
        let key = String::from_utf8(directory.part_key(part)).expect("text");
        let Answer::Array(page) = backup.answer(&format!("HF.ZPARTS READ {key} 0 1000")) else {
            panic!("no members")
        };
        let bytes = |word: &Answer| match word {
            Answer::Bulk(bytes) => bytes.clone(),
            other => panic!("{other:?}"),
        };
        let page: Vec<Vec<u8>> = page.iter().map(bytes).collect();
        let words: Vec<&[u8]> = std::iter::once(&b"ADD"[..]).chain(page.iter().map(Vec::as_slice)).collect();
        let count = (page.len() / 2).to_string();
        assert_eq!((step(&[b"BEGIN"]), step(&words)), (Ok(()), Ok(())));
        assert!(step(&[b"OPEN", b"1"]).is_err(), "a part that lacks members is not used");
        assert_eq!(step(&[b"OPEN", count.as_bytes()]), Ok(()));
        assert!(step(&[b"BEGIN"]).is_err(), "a part that is in use stays");
        assert!(step(&words).is_err(), "a late request adds nothing");
    }
    let all = "ZRANGE board 0 -1 WITHSCORES";
    assert_eq!(run(&cluster, all), run(&backup, all));
    assert_eq!(restore(&[b"PART", b"0", b"BEGIN", b"REPLACE"]), Ok(()));
    assert_ne!(run(&cluster, all), run(&backup, all));
}

#[test]
fn a_deleted_set_comes_back_only_when_its_old_parts_are_gone() {
    let (masters, directory) = (AllMasters::new(), Directory::new(SetId(8)));
    let name = || {
        wait(name_set(&masters, DatabaseId::ZERO, b"{b}oard", directory)).map_err(|error| error.to_string())
    };
    let is_refused = |code: &str| name().is_err_and(|error| error.starts_with(code));
    assert_eq!(wait(create_set(&masters, DatabaseId::ZERO, b"{b}oard", directory)), Ok(()));
    assert_eq!(masters.client("RENAME {b}oard {b}new").to_short_text(), "OK");
    assert!(is_refused("BUSYKEY"), "the set is there under another name");
    assert_eq!(masters.client("DEL {b}new").to_short_text(), "1");
    assert!(is_refused("TRYAGAIN"), "its parts are still to be deleted");
    assert_eq!(wait(delete_if_ended(&masters, SlotId::from_key(b"{b}"), &[directory])), Ok(1));
    assert_eq!(name(), Ok(()));
}

/// A request that was resent on a new connection may still run later on the broken one. It must not delete
/// data of a set that was restored meanwhile.
#[test]
fn late_requests_take_nothing_from_a_set_that_has_come_back() {
    let (masters, directory) = (AllMasters::new(), Directory { parts: 1, ..Directory::new(SetId(8)) });
    let slot = SlotId::from_key(b"board");
    let step = |args: &[&[u8]]| {
        let step = Step::parse(&[&[b"PART", &b"0"[..]][..], args].concat(), Some(directory));
        wait(step.expect("a step").run(&masters, DatabaseId::ZERO, b"board"))
    };
    let fill = || {
        assert_eq!(step(&[b"ADD", &score_to_bytes(1.0), b"m"]), Ok(()));
        assert_eq!(step(&[b"OPEN", b"1"]), Ok(()));
        masters.requests.take();
    };
    let run_late = |requests: Vec<Vec<Vec<u8>>>| {
        requests.iter().for_each(|request| drop(masters.run(request)));
        let keys = [directory.open_key(0), directory.part_key(0), directory.id.set_key(slot)];
        masters.run(&[&[b"EXISTS".to_vec()][..], &keys].concat())
    };
    assert_eq!(wait(name_set(&masters, DatabaseId::ZERO, b"board", directory)), Ok(()));
    fill();
    assert_eq!(step(&[b"BEGIN", b"REPLACE"]), Ok(()));
    let late = masters.requests.take();
    fill();
    assert_eq!(run_late(late), Answer::Integer(3), "the part was replaced");

    assert_eq!(masters.client("DEL board").to_short_text(), "1");
    masters.requests.take();
    assert_eq!(wait(delete_if_ended(&masters, slot, &[directory])), Ok(1));
    let late = masters.requests.take();
    assert_eq!(wait(name_set(&masters, DatabaseId::ZERO, b"board", directory)), Ok(()));
    fill();
    assert_eq!(run_late(late), Answer::Integer(3), "the set was deleted");
}

#[test]
fn late_requests_bring_nothing_of_a_deleted_set_back() {
    let (masters, directory) = (AllMasters::new(), Directory { parts: 2, ..Directory::new(SetId(8)) });
    let slot = SlotId::from_key(b"board");
    assert_eq!(wait(create_set(&masters, DatabaseId::ZERO, b"board", directory)), Ok(()));
    let late = masters.requests.take();
    assert_eq!(masters.client("DEL board").to_short_text(), "1");
    assert_eq!(wait(delete_if_ended(&masters, slot, &[directory])), Ok(1));
    late.iter().for_each(|request| drop(masters.run(request)));
    let keys = [directory.open_key(0), directory.open_key(1), directory.id.set_key(slot)];
    assert_eq!(masters.run(&[&[b"EXISTS".to_vec()][..], &keys].concat()), Answer::Integer(0));
    assert_eq!(masters.client("EXISTS board").to_short_text(), "0");
}

#[test]
fn one_search_through_a_slot_tells_which_of_its_sets_have_ended() {
    let masters = AllMasters::new();
    let sets = [0, 1, 2, 3].map(|id| Directory { parts: 2, ..Directory::new(SetId(id)) });
    for (number, set) in sets.iter().enumerate() {
        let name = format!("{{b}}{number}");
        assert_eq!(wait(create_set(&masters, DatabaseId::ZERO, name.as_bytes(), *set)), Ok(()));
    }
    assert_eq!(masters.client("DEL {b}1 {b}3").to_short_text(), "2");
    assert_eq!(masters.client("RENAME {b}0 {b}new").to_short_text(), "OK");
    assert_eq!(wait(delete_if_ended(&masters, SlotId::from_key(b"{b}"), &sets)), Ok(2));
    assert_eq!(masters.searches.get(), 1);
    let is_open = |set: Directory| masters.run(&[b"EXISTS".to_vec(), set.open_key(1)]);
    assert_eq!(sets.map(is_open), [1, 0, 1, 0].map(Answer::Integer));
}

#[test]
fn a_restored_set_has_only_what_an_ordinary_client_can_add() {
    let (masters, directory) = (AllMasters::new(), Directory::new(SetId(8)));
    assert_eq!(wait(name_set(&masters, DatabaseId::ZERO, b"board", directory)), Ok(()));
    let part = directory.part_of(b"m");
    let add = |part: usize, score: f64| {
        let (part, score) = (part.to_string(), score_to_bytes(score));
        let step = Step::parse(&[b"PART", part.as_bytes(), b"ADD", &score, b"m"], Some(directory))?;
        wait(step.run(&masters, DatabaseId::ZERO, b"board"))
    };
    let refusal = add((part + 1) % directory.parts, 1.0).unwrap_err().to_string();
    assert!(refusal.contains("another part"), "{refusal}");
    assert_eq!(add(part, -0.0), Ok(()));
    let score = masters.run(&[b"ZSCORE".to_vec(), directory.part_key(part), b"m".to_vec()]);
    assert_eq!(score, Answer::Bulk(b"0".to_vec()));
    let large = Directory { parts: PART_COUNT + 1, ..directory }.to_member();
    assert!(
        Step::parse(&[b"DIRECTORY", &large], None).is_err(),
        "a node would have too many answers in memory"
    );
}
