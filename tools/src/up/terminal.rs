//! Output for the user: progress while the cluster starts, then how to use it.

use std::cell::RefCell;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use super::arguments::UpArguments;
use super::cluster_file::LocalClusterConfig;
use crate::client::nodes::address_text;
use crate::print::{Colour, Painter, print_line};

pub(super) struct Progress {
    bar: ProgressBar,
    last_message: RefCell<String>,
}

impl Progress {
    pub(super) fn new() -> Self {
        let bar = ProgressBar::new_spinner();
        bar.set_style(ProgressStyle::with_template("{spinner} {msg}").expect("the template is valid"));
        bar.enable_steady_tick(Duration::from_millis(100));
        Self { bar, last_message: RefCell::default() }
    }

    pub(super) fn show(&self, what: &str) {
        if self.bar.is_hidden() && self.last_message.replace(what.to_owned()) != what {
            print_line(what);
        }
        self.bar.set_message(what.to_owned());
    }

    /// Prints a line that stays, without the spinner in front of it.
    pub(super) fn print(&self, line: &str) {
        self.bar.suspend(|| print_line(line));
    }

    pub(super) fn done(&self) {
        self.bar.finish_and_clear();
    }
}

pub(super) fn print_welcome(
    config: &LocalClusterConfig,
    ports: &[u16],
    proxy_port: Option<u16>,
    arguments: &UpArguments,
    has_tls: bool,
) {
    let painter = Painter::for_stdout();
    let serves = config.replica_set.as_ref().map(|name| format!("replica set {name} serves"));
    print_line(painter.paint(serves.as_deref().unwrap_or("cluster_state:ok"), Colour::Green));
    let first = ports.first().copied().unwrap_or_default();
    let last = ports.last().copied().unwrap_or_default();
    print_line(format!(
        "{} nodes on {}, ports {first}-{last}, data under {}",
        ports.len(),
        config.host,
        arguments.dir.display()
    ));
    let node = address_text(&config.host, first);
    match config.replica_set.as_ref().zip(config.set_ports(first)) {
        Some((name, [service, _])) => {
            let all = |kind: usize| {
                let ports = ports.iter().filter_map(|port| config.set_ports(*port));
                ports.map(|ports| address_text(&config.host, ports[kind])).collect::<Vec<_>>().join(" ")
            };
            let (scheme, login) = if has_tls { ("rediss", " --cacert FILE") } else { ("redis", "") };
            let entry = address_text(&config.host, proxy_port.unwrap_or(service));
            print_line(format!("connect:  {scheme}://{entry}/0"));
            if proxy_port.is_some() {
                print_line(format!("proxy:    {entry}; its connections survive the crash of any member"));
            }
            print_line(format!("service:  {}; each forwards to the master", all(0)));
            print_line(format!("sentinel: {}; the master's name is {name}", all(1)));
            print_line(format!("prompt:   holdfast cli --node {entry}{login}"));
        }
        None => print_line(format!(
            "connect:  holdfast cli --node {node}, or redis-cli -c -h {} -p {first}",
            config.host
        )),
    }
    print_line(format!("status:   holdfast status --node {node}"));
    print_line(format!("logs:     {}/PORT/node.log", arguments.dir.display()));
    if arguments.detach {
        print_line(format!("stop:     holdfast down --dir {}", arguments.dir.display()));
    } else {
        print_line("stop:     Ctrl-C");
    }
}
