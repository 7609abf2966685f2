//! The tasks and remedies of the manual. Commands are read from its pages; steps in prose are written out.

use holdfast_test_support::files::copy;

use super::pair::{Pair, SETTINGS, printed, soon};
use super::region::{FIRST_PASSWORD, Region, ask, ask_as};

const DIRECTORY: &str = "/var/lib/holdfast/7000";

/// A task, and its name.
pub type Task = (&'static str, fn(&mut Pair));

macro_rules! tasks {
    ($($name:ident)*) => { &[$((stringify!($name), $name)),*] };
}

pub const ALL: &[Task] = tasks!(store_setting remove_setting edit_setting set_on_each_node password_by_files
    password_by_command password_of_user change_secret fail_over lose_disk delete_files back_up verify_directory
    undo_deletion restore_moment switch_regions lose_region lose_majority drill);

/// Restarts one node after the other with the present lines. Each restart waits as `systemctl` does.
fn restart_all(pair: &mut Pair) {
    for index in pair.source.all() {
        pair.source.nodes[index].terminate();
        pair.source.start_with(index, "");
        soon("all nodes to serve", || {
            let text = pair.try_run("holdfast status --json").unwrap_or_else(|text| text);
            let state: serde_json::Value = serde_json::from_str(&text).map_err(|_| text.clone())?;
            state["nodes"]
                .as_array()
                .unwrap()
                .iter()
                .all(|it| it["is_well"] == true)
                .then_some(())
                .ok_or(text)
        });
    }
}

/// A setting, rather one that is stored, and another value than it has.
fn any_setting(pair: &mut Pair) -> (&'static str, &'static str) {
    let Region { stored, lines, .. } = &pair.source;
    let all = SETTINGS.iter().flat_map(|it| vec![it; if stored.contains_key(it.0) { 9 } else { 1 }]);
    let (name, values) = *pair.rng.choice(Vec::from_iter(all)).unwrap();
    let now = stored.get(name).or(lines.get(name)).map_or(values[0], String::as_str);
    (name, pair.rng.choice(Vec::from_iter(values.into_iter().filter(|it| *it != now))).unwrap())
}

fn note_stored(pair: &mut Pair, name: &'static str, value: Option<&str>) {
    // The standby has its own memory.
    for region in
        [&mut pair.source, &mut pair.standby].into_iter().take(if name == "maxmemory" { 1 } else { 2 })
    {
        region.stored.remove(name);
        region.stored.extend(value.map(|value| (name, value.to_owned())));
    }
}

/// Sends a command as an application does: in a replica set to `service-port`.
fn as_application(pair: &Pair, line: &str) {
    pair.run(&format!("holdfast cli --node 127.0.0.1:{} {line}", pair.source.nodes[0].port + 1));
}

fn store_setting(pair: &mut Pair) {
    let (name, value) = any_setting(pair);
    if pair.source.is_sharded || pair.rng.bool() {
        _ = pair.run(&printed("settings", "config set").replace("maxmemory 6gb", &format!("{name} {value}")))
    } else {
        as_application(pair, &format!("config set {name} {value}"))
    }
    note_stored(pair, name, Some(value));
}

fn remove_setting(pair: &mut Pair) {
    let (name, _) = any_setting(pair);
    pair.run(&printed("settings", "config unset").replace("maxmemory", name));
    note_stored(pair, name, None);
}

/// Edits the files, and does more only if `status` asks for it.
fn edit_setting(pair: &mut Pair) {
    let (name, value) = any_setting(pair);
    let before = pair.source.lines.insert(name, value.to_owned());
    restart_all(pair);
    let file = pair.source.nodes[0].directory().with_extension("conf");
    pair.run(&printed("settings", "--check").replace("/etc/holdfast/holdfast.conf", file.to_str().unwrap()));
    let is_edited = before.map_or((name, value) != (SETTINGS[0].0, SETTINGS[0].1[0]), |it| it != value);
    if is_edited && pair.source.stored.contains_key(name) {
        let remedy = format!("holdfast config unset {name}");
        pair.wait_for_problem("10.0.0.1:7000", &remedy);
        pair.run(&remedy);
        note_stored(pair, name, None);
    }
}

/// As with Redis: CONFIG SET on each node, and the same line in each file.
fn set_on_each_node(pair: &mut Pair) {
    if pair.rng.bool() {
        store_setting(pair);
    }
    let (name, value) = any_setting(pair);
    match pair
        .source
        .ports()
        .iter()
        .try_for_each(|port| ask(*port, &format!("CONFIG SET {name} {value}")).map(drop))
    {
        Ok(()) => note_stored(pair, name, None),
        Err(refusal) => {
            let command = refusal.split("To change it: ").nth(1).expect(&refusal).split('.').next().unwrap();
            pair.run(&command.replace("VALUE", value));
            note_stored(pair, name, Some(value));
        }
    }
    pair.source.lines.insert(name, value.to_owned());
    restart_all(pair);
}

/// The user's present password, and its next one.
fn next_password(pair: &mut Pair, user: &str) -> (String, String) {
    let all = pair.passwords.get_mut(user).unwrap();
    all.push(format!("{user}-{}", all.len()));
    (all[all.len() - 2].clone(), all[all.len() - 1].clone())
}

/// At the end one machine gets its old file back.
fn password_by_files(pair: &mut Pair) {
    let (old, new) = next_password(pair, "default");
    pair.source.lines.extend([("requirepass", new.clone()), ("requirepass-previous", old.clone())]);
    restart_all(pair);
    for (port, password) in pair.source.ports().into_iter().flat_map(|port| [(port, &old), (port, &new)]) {
        soon("both passwords to work", || ask_as(port, "default", password, "PING"));
    }
    pair.source.lines.remove("requirepass-previous");
    restart_all(pair);
    let last = pair.source.nodes.len() - 1;
    pair.source.nodes[last].terminate();
    pair.source.start_with(last, &format!("requirepass {old}"));
}

/// The files keep the retired password if the new one is stored.
fn password_by_command(pair: &mut Pair) {
    let (_, new) = next_password(pair, "default");
    let line = format!("CONFIG SET requirepass {new}");
    if pair.source.is_sharded || pair.rng.bool() {
        pair.source.ports().iter().for_each(|port| _ = ask(*port, &line).unwrap());
        pair.source.lines.insert("requirepass", new);
        // The other files are edited only before their next planned restart.
        pair.source.write_file(0, "");
    } else {
        as_application(pair, &line)
    }
}

fn password_of_user(pair: &mut Pair) {
    let (old, new) = next_password(pair, "shop");
    pair.run(&format!("holdfast cli ACL SETUSER shop '>{new}'; holdfast cli ACL SETUSER shop '<{old}'"));
}

fn change_secret(pair: &mut Pair) {
    let old = pair.source.lines.insert("cluster-secret", format!("{:032x}", pair.rng.u128(..))).unwrap();
    pair.source.lines.insert("cluster-secret-previous", old);
    restart_all(pair);
    for port in pair.source.ports() {
        let is_done =
            |text: String| text.contains("cluster_nodes_with_old_secret:0").then_some(()).ok_or(text);
        soon("the new secret", || is_done(ask(port, "CLUSTER INFO")?.text()));
    }
    pair.source.lines.remove("cluster-secret-previous");
    restart_all(pair);
}

fn fail_over(pair: &mut Pair) {
    let replica = pair.any("slave");
    let line = printed("failover", if pair.source.is_sharded { "cluster failover" } else { "failover" });
    pair.run(&line.replace("10.0.0.2:7001", &pair.source.tls(replica)));
}

/// The machine is set up again from a template with the first password. Not the first machine: `status`
/// objects if no file has the valid one.
fn replace_disk(region: &mut Region, index: usize) {
    region.move_away(index);
    region
        .start_with(index, &if index > 0 { format!("requirepass {FIRST_PASSWORD}") } else { String::new() });
}

fn lose_disk(pair: &mut Pair) {
    let region = if pair.rng.u8(..4) > 0 { &mut pair.source } else { &mut pair.standby };
    let index = pair.rng.usize(region.all());
    region.nodes[index].kill();
    replace_disk(region, index);
}

fn delete_files(pair: &mut Pair) {
    let index = pair.rng.usize(pair.source.all());
    pair.run(&format!(
        "cd {}; rm -rf node wal images metadata",
        pair.source.nodes[index].directory().display()
    ));
    pair.wait_for_problem("10.0.0.1:7000", "files_deleted");
    soon("a handover", || {
        (!pair.source.with_role("master").contains(&index)).then_some(()).ok_or_else(String::new)
    });
    pair.source.nodes[index].terminate();
    replace_disk(&mut pair.source, index);
}

fn back_up(pair: &mut Pair) {
    let folder = pair.root.join(format!("backup-{}", pair.rng.u32(..)));
    let line = |part| printed("backup", part).replace("/mnt/backups", folder.to_str().unwrap());
    pair.send("SET saved 1");
    pair.run(&line("holdfast backup"));
    pair.send("DEL saved");
    password_of_user(pair);
    pair.run(&format!("{} --archive-key-file archive.key", line("holdfast restore")));
    assert_eq!(pair.send("GET saved").flat(), "1");
}

fn verify_directory(pair: &mut Pair) {
    let replica = pair.any("slave");
    pair.source.nodes[replica].terminate();
    let line = printed("directories", "wal verify").replace("7001", &replica.to_string());
    pair.run(&line.replace("/var/lib/holdfast", pair.source.folder.to_str().unwrap()));
    pair.source.nodes[replica].start();
}

fn undo_deletion(pair: &mut Pair) {
    let key = format!("order:{}", pair.rng.u32(..));
    pair.send(&format!("SET {key} paid"));
    pair.send(&format!("DEL {key}"));
    let found = pair.run(&format!("{} --pattern {key}", printed("runbook/deleted-data", "wal diff")));
    let line = found.lines().rev().find_map(|line| line.split_once("to undo it: ")).expect(&found).1;
    pair.run(&line.replace(" --cacert ca.crt", ""));
    assert_eq!(pair.send(&format!("GET {key}")).flat(), "paid");
}

fn restore_moment(pair: &mut Pair) {
    let name = format!("point-{}", pair.rng.u32(..));
    pair.send("SET price:1 right");
    pair.run(&format!("holdfast restore-point {name}"));
    pair.send("SET price:1 wrong");
    pair.run(
        &printed("runbook/deleted-data", "--until")
            .replace("2026-12-23 13:41:07", &name)
            .replace(" --dry-run", ""),
    );
    assert_eq!(pair.send("GET price:1").flat(), "right");
}

fn switch_regions(pair: &mut Pair) {
    // The test's machine may be too busy for the default.
    pair.run(&(printed("standby-switch", "standby switch").replace("10.1.", "10.2.") + " --max-pause 10s"));
    pair.turn();
}

/// Lets one member of a replica set go on alone.
fn recover(pair: &Pair, region: &Region, survivor: usize) {
    let node = &region.nodes[survivor];
    let line =
        printed("runbook/majority-lost", "--keep").replace("10.0.0.1:7000", &node.address().to_string());
    pair.run(&line.replace(DIRECTORY, node.directory().to_str().unwrap()));
}

fn copy_again(pair: &Pair) {
    // On that page the second region is the source.
    let line = printed("runbook/region-lost", "copy-again");
    pair.run(&line.replace("10.2.", "10.0.").replace("10.1.", "10.2."));
}

fn lose_region(pair: &mut Pair) {
    let (page, master) = ("runbook/region-lost", pair.any("master"));
    pair.source.kill_all();
    // While the source was heard a moment ago, the command asks for more than yes.
    soon("the promotion", || pair.try_run(&printed(page, "promote")));
    pair.turn();
    pair.wait_for_problem("10.0.0.1:7000", "TWO CLUSTERS MAY TAKE WRITES");
    let has_one_survivor = !pair.standby.is_sharded && pair.rng.bool();
    if has_one_survivor {
        recover(pair, &pair.standby, master);
    }
    for index in pair.standby.all() {
        if has_one_survivor && index != master {
            replace_disk(&mut pair.standby, index)
        } else {
            pair.standby.nodes[index].start()
        }
    }
    pair.wait_for_problem(&pair.standby.tls(master), "was promoted");
    soon("the old source to serve", || ask(pair.standby.nodes[0].port, "PING"));
    copy_again(pair);
    let folders = pair
        .standby
        .nodes
        .iter()
        .flat_map(|it| std::fs::read_dir(it.directory().join("quarantine")).unwrap());
    for folder in folders.map(|it| it.unwrap().path()).filter(|it| it.to_string_lossy().contains("/unsent")) {
        let line = printed(page, "--quarantine").replace("10.2.", "10.0.");
        pair.run(&line.replace(&format!("{DIRECTORY}/quarantine/unsent"), folder.to_str().unwrap()));
        std::fs::remove_dir_all(folder).unwrap();
    }
}

/// In a sharded cluster the lost machines come back instead, because one machine lacks a shard.
fn lose_majority(pair: &mut Pair) {
    let survivor = pair.any("master");
    pair.source.kill_all();
    if pair.source.is_sharded {
        return pair.source.nodes.iter_mut().for_each(|node| node.start());
    }
    recover(pair, &pair.source, survivor);
    let lost = Vec::from_iter(pair.source.all().filter(|index| *index != survivor));
    // Their units are enabled, and the power returns.
    [survivor].iter().chain(&lost).for_each(|index| pair.source.nodes[*index].start());
    pair.wait_for_problem(&pair.source.tls(survivor), "are back, with their data, and reject writes");
    pair.wait_for_problem(&pair.source.tls(lost[0]), "SUPERSEDED");
    lost.iter().for_each(|index| pair.source.nodes[*index].kill());
    lost.iter().for_each(|index| replace_disk(&mut pair.source, *index));
    soon("the new members", || pair.source.ports().iter().try_for_each(|port| ask(*port, "PING").map(drop)));
    copy_again(pair);
}

/// Recovers a copy of a replica's directory, and starts it while the original is still stopped.
fn drill(pair: &mut Pair) {
    let (replica, directory) = (pair.any("slave"), pair.root.join(format!("drill-{}", pair.rng.u32(..))));
    let original = &mut pair.source.nodes[replica];
    original.terminate();
    copy(original.directory(), &directory);
    std::fs::copy(original.directory().with_extension("conf"), directory.with_extension("conf")).unwrap();
    let line = format!("holdfast cluster recover {} --keep {}", directory.display(), original.address());
    pair.run(&line);
    let mut drill = Region::node(&directory);
    drill.add_options(&["--archive", ""]);
    drill.start();
    pair.wait_for_problem("10.0.0.1:7000", "a cluster that was recovered from this cluster");
    pair.check();
    pair.source.nodes[replica].start();
    pair.wait_for_problem(
        &format!("127.0.0.1:{}", drill.port + 3),
        "this cluster was recovered from a cluster",
    );
}
