//! Holds the validated value of every directive, as text.

use super::directives::{DIRECTIVES, Directive, Secrecy, Status, find, stand_in};
use super::file::Problem;
use super::settings::Config;
use super::value_kind::ValueKind;

/// The directives whose value may be an offset from `port`, such as `+100`.
const RELATIVE_PORTS: [&str; 4] = ["tls-port", "metrics-port", "service-port", "sentinel-port"];

/// The value of every directive in [`DIRECTIVES`], as text.
#[derive(Clone, Debug, PartialEq)]
pub struct Values {
    texts: Vec<String>,
    /// Whether a line has set save points. Further lines add to them.
    save_points_given: bool,
}

impl Default for Values {
    fn default() -> Self {
        let texts = DIRECTIVES.iter().map(|directive| directive.default.to_owned()).collect();
        Self { texts, save_points_given: false }
    }
}

impl Values {
    /// The text of the directive at this position of the table.
    pub fn text(&self, index: usize) -> &str {
        &self.texts[index]
    }

    /// Converts these values into the typed configuration.
    pub fn config(&self) -> Config {
        let text = |name: &str| find(name).map_or("", |index| self.text(index));
        let ports = RELATIVE_PORTS.map(|name| {
            let distance = text(name).strip_prefix('+')?.parse::<u16>().ok()?;
            Some((name, text("port").parse::<u16>().unwrap_or(0).saturating_add(distance).to_string()))
        });
        let port =
            |name: &str| ports.iter().flatten().find(|(of, _)| *of == name).map(|(_, port)| port.as_str());
        let mut config = Config::read(|name| port(name).unwrap_or_else(|| text(name)));
        // A replica set is a cluster of one shard.
        config.cluster_enabled |= config.is_replica_set();
        // A witness has nothing to upload, even if it shares the other members' configuration file.
        if config.witness {
            config.archive.clear();
        }
        config
    }

    /// Completes a change of the client ports at run time. The port of the bus cannot change, so
    /// `cluster-port` is set to its current value. Otherwise nodes that all restart after CONFIG REWRITE
    /// would not find each other.
    ///
    /// # Errors
    /// When `port` becomes 0, and another port is an offset from `port`.
    pub fn follow_ports(&mut self, old: &Config) -> Result<(), String> {
        let new = self.config();
        let is_relative = |name: &&str| find(name).is_some_and(|index| self.text(index).starts_with('+'));
        if new.port == 0
            && old.port != 0
            && let Some(name) = RELATIVE_PORTS.into_iter().find(is_relative)
        {
            return Err(format!("{name} is set as a distance from port (+N), so port cannot be 0"));
        }
        if new.cluster_enabled && new.any_port() != old.any_port() {
            self.set("cluster-port", &old.bus_port()?.to_string())?;
        }
        Ok(())
    }

    /// The lines of all directives whose value differs from `before`, with passwords redacted.
    pub fn lines_that_differ(&self, before: &Self) -> Vec<String> {
        let differs = |index: &usize| self.texts[*index] != before.texts[*index];
        let lines = |index: usize| {
            let Directive { name, kind, secrecy, .. } = &DIRECTIVES[index];
            let values = if *secrecy != Secrecy::Public {
                vec!["(redacted)".to_owned()]
            } else {
                kind.lines(&self.texts[index])
            };
            values.into_iter().map(move |value| format!("{name} {value}"))
        };
        (0..DIRECTIVES.len()).filter(differs).flat_map(lines).collect()
    }

    /// Applies a line of a file or an option, and returns its directive.
    ///
    /// # Errors
    /// What is wrong with the line. Nothing has changed then.
    pub fn add_line(&mut self, words: &[String]) -> Result<&'static Directive, Problem> {
        let stand_in = stand_in(words).map(|value| [value.to_owned()]);
        let (name, words) = words.split_first().ok_or(Problem::OptionExpected)?;
        let Some(index) = find(name) else {
            // In `--requirepass=…` the value is part of the first word. Cut it off, so that the error does
            // not show a password.
            let name = name.split('=').next().unwrap_or_default();
            return Err(Problem::Unknown { name: name.to_owned(), suggestion: similar(name) });
        };
        let directive = &DIRECTIVES[index];
        let words = stand_in.as_ref().map_or(words, |value| value.as_slice());
        // One argument may hold several words: --save "900 1".
        let words: Vec<String> = words.iter().flat_map(|word| directive.kind.split(word)).collect();
        let text = directive.kind.normalize(&words, &self.texts[index]).map_err(Problem::Value)?;
        if let Status::Unsupported(why) = directive.status
            && text != directive.default
        {
            return Err(Problem::Unsupported(why));
        }
        let adds = directive.kind == ValueKind::SavePoints && self.save_points_given;
        if adds && !text.is_empty() && !self.texts[index].is_empty() {
            self.texts[index] = format!("{} {text}", self.texts[index]);
        } else {
            self.texts[index] = text;
        }
        self.save_points_given |= directive.kind == ValueKind::SavePoints;
        Ok(directive)
    }

    /// Sets a directive at run time. Returns it, and whether its value has changed.
    ///
    /// # Errors
    /// What is wrong with the value, in Redis's words. Nothing has changed then.
    pub fn set(&mut self, name: &str, text: &str) -> Result<(&'static Directive, bool), String> {
        let index = find(name).ok_or_else(|| "unknown".to_owned())?;
        let directive = &DIRECTIVES[index];
        let other = stand_in(&[name.to_owned(), text.to_owned()]);
        let text =
            directive.kind.normalize(&directive.kind.split(other.unwrap_or(text)), &self.texts[index])?;
        let changed = self.texts[index] != text;
        self.texts[index] = text;
        Ok((directive, changed))
    }
}

/// The directive with the most similar name, if it is similar enough.
fn similar(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    let distances = DIRECTIVES.iter().map(|directive| (distance(&name, directive.name), directive.name));
    distances.min().filter(|&(distance, _)| distance <= 1 + name.len() / 6).map(|(_, name)| name)
}

/// How many letters must be inserted, deleted or replaced to turn one name into the other.
fn distance(left: &str, right: &str) -> usize {
    let mut row: Vec<usize> = (0..=right.len()).collect();
    for (index, letter) in left.bytes().enumerate() {
        let mut diagonal = row[0];
        row[0] = index + 1;
        for (column, other) in right.bytes().enumerate() {
            let replaced = diagonal + usize::from(letter != other);
            diagonal = row[column + 1];
            row[column + 1] = replaced.min(diagonal + 1).min(row[column] + 1);
        }
    }
    row[right.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(line: &str) -> String {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        Values::default().add_line(&words).unwrap_err().to_string()
    }

    #[test]
    fn invalid_lines_are_refused_with_the_remedy() {
        assert_eq!(refusal("maxmemroy 1"), "unknown directive 'maxmemroy'; did you mean 'maxmemory'?");
        assert_eq!(
            refusal("frobnicate 1"),
            "unknown directive 'frobnicate'; remove the line, or correct the name"
        );
        assert_eq!(
            refusal("port 70000"),
            "argument must be between 0 and 65535 inclusive; correct the value"
        );
        assert_eq!(refusal("port"), "wrong number of arguments; correct the value");
        assert!(refusal("rdma-port 1").starts_with("not supported: clients connect by TCP"));
        assert!(refusal("unixsocketperm 778").starts_with("argument must be an octal number"));
        assert_eq!(
            refusal("rename-command FLUSHALL x"),
            "not supported: commands cannot be renamed; use ACL rules to restrict them; remove the line"
        );
    }

    #[test]
    fn several_words_may_be_one_argument() {
        let text = |lines: &[&[&str]]| {
            let mut values = Values::default();
            for line in lines {
                let words: Vec<String> = line.iter().map(|&word| word.to_owned()).collect();
                values.add_line(&words).unwrap();
            }
            values.text(find(lines[0][0]).unwrap()).to_owned()
        };
        assert_eq!(text(&[&["save", "900 1 300 10"]]), "900 1 300 10");
        assert_eq!(text(&[&["save", "900 1"], &["save", "300", "10"]]), "900 1 300 10");
        assert_eq!(text(&[&["latency-tracking-info-percentiles", "50 99"]]), "50 99");
        let limits = text(&[&["client-output-buffer-limit", "replica 256mb 64mb 60"]]);
        assert!(limits.contains("slave 268435456 67108864 60"), "{limits}");
        assert_eq!(text(&[&["requirepass", "two words"]]), "two words");
    }

    #[test]
    fn nodes_with_different_ports_can_share_a_file_with_a_tls_port() {
        let tls_port = |port: &str, tls_port: &str| {
            let mut values = Values::default();
            for words in [["tls-port", tls_port], ["port", port]] {
                values.add_line(&words.map(str::to_owned)).unwrap();
            }
            values.config().tls_port
        };
        assert_eq!((tls_port("7000", "+100"), tls_port("7001", "+100")), (7100, 7101));
        assert_eq!((tls_port("7001", "7100"), tls_port("7001", "0")), (7100, 0));
        for wrong in ["+", "+x", "70000", "-1"] {
            assert!(refusal(&format!("tls-port {wrong}")).contains("distance from 'port'"), "{wrong}");
        }
    }

    #[test]
    fn a_node_timeout_that_stops_a_busy_cluster_is_refused() {
        let why = "argument must be between 1000 and 2147483647 inclusive";
        assert_eq!(refusal("cluster-node-timeout 999"), format!("{why}; correct the value"));
        let mut values = Values::default();
        assert_eq!(values.set("cluster-node-timeout", "999").unwrap_err(), why, "CONFIG SET");
        assert!(values.set("cluster-node-timeout", "1000").is_ok());
    }

    #[test]
    fn unsupported_directives_accept_their_default() {
        for words in [["rdma-port", "0"], ["notify-keyspace-events", ""]] {
            assert!(Values::default().add_line(&words.map(str::to_owned)).is_ok());
        }
    }
}
