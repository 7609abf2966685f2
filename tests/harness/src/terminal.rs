//! Runs a program on a terminal, because programs print differently into a pipe.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::process::{Child, Command};

use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

/// A running program, and the side of its terminal that a person has.
pub struct Terminal {
    program: Child,
    person: File,
    printed: Vec<u8>,
}

impl Terminal {
    /// Starts the program, without colours.
    ///
    /// # Panics
    /// When it cannot be started.
    pub fn start(mut command: Command) -> Self {
        let size = Winsize { ws_row: 50, ws_col: 200, ws_xpixel: 0, ws_ypixel: 0 };
        // With CLOEXEC, the programs of other tests do not inherit the terminal.
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let person = openpt(flags).expect("a terminal");
        unlockpt(&person).expect("the terminal is new");
        tcsetwinsize(&person, size).expect("a terminal has a size");
        let [input, output, errors] =
            [(); 3].map(|()| ioctl_tiocgptpeer(&person, flags).expect("its other side"));
        command.stdin(input).stdout(output).stderr(errors).env("TERM", "xterm").env("NO_COLOR", "1");
        Self { program: command.spawn().expect("it starts"), person: person.into(), printed: Vec::new() }
    }

    /// Reads once. Returns `false` when the program has closed the terminal.
    fn read(&mut self) -> bool {
        let mut bytes = [0; 4096];
        let count = self.person.read(&mut bytes).unwrap_or(0);
        self.printed.extend(&bytes[..count]);
        count > 0
    }

    /// Waits until the program has printed `prompt`, forgets all before it, and types `keys`.
    ///
    /// # Panics
    /// When the program ends first.
    pub fn answer(&mut self, prompt: &str, keys: &str) {
        loop {
            if let Some(at) = self.printed.windows(prompt.len()).position(|it| it == prompt.as_bytes()) {
                self.printed.drain(..at + prompt.len());
                return self.person.write_all(keys.as_bytes()).expect("the terminal is open");
            }
            assert!(self.read(), "{prompt:?} is not in {:?}", String::from_utf8_lossy(&self.printed));
        }
    }

    /// Waits for the program's end, and returns what stays on the screen: not the lines that it has erased.
    ///
    /// # Panics
    /// When the program cannot be waited for.
    pub fn screen(mut self) -> String {
        // Another test's program may have inherited the terminal, so its end of file cannot be waited for.
        rustix::fs::fcntl_setfl(&self.person, rustix::fs::OFlags::NONBLOCK).expect("it can be set");
        loop {
            let has_ended = self.program.try_wait().expect("it can be waited for").is_some();
            while self.read() {}
            if has_ended {
                break;
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        let text = String::from_utf8_lossy(&self.printed).into_owned();
        text.lines().map(|line| line.rsplit("\x1b[2K").next().unwrap_or(line).to_owned() + "\n").collect()
    }
}
