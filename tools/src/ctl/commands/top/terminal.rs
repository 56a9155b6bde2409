//! The live screen: single keys in, whole screens out.

use std::io;
use std::io::{IsTerminal, Read, Write};

use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr,
};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::cli::write_out;

/// The alternate screen, without a cursor and without wrapping.
const ENTER: &[u8] = b"\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &[u8] = b"\x1b[?7h\x1b[?25h\x1b[?1049l";
/// Columns and rows of a terminal that reports none.
const DEFAULT_SIZE: (usize, usize) = (80, 24);

#[derive(Clone, Copy)]
pub(super) enum Input {
    Key(u8),
    Resized,
    /// A signal that would have ended the process.
    Signal(u8),
    Closed,
}

/// Restores the terminal when it is dropped.
pub(super) struct Terminal {
    before: Termios,
    inputs: mpsc::UnboundedReceiver<Input>,
}

impl Terminal {
    pub(super) fn is_available() -> bool {
        let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        io::stdin().is_terminal() && io::stdout().is_terminal() && !is_dumb
    }

    /// Call it within the runtime.
    pub(super) fn enter() -> io::Result<Terminal> {
        let (sender, inputs) = mpsc::unbounded_channel();
        let ending =
            [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup(), SignalKind::quit()];
        let ending = ending.map(|kind| (kind, Input::Signal(kind.as_raw_value() as u8)));
        for (kind, input) in ending.into_iter().chain([(SignalKind::window_change(), Input::Resized)]) {
            let (mut signal, sender) = (signal(kind)?, sender.clone());
            tokio::spawn(async move { while signal.recv().await.is_some() && sender.send(input).is_ok() {} });
        }
        let terminal = Terminal { before: tcgetattr(io::stdin())?, inputs };
        let mut keys = terminal.before.clone();
        keys.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON);
        keys.special_codes[SpecialCodeIndex::VMIN] = 1;
        // Ctrl-Z would leave the shell on this screen.
        keys.special_codes[SpecialCodeIndex::VSUSP] = 0;
        tcsetattr(io::stdin(), OptionalActions::Now, &keys)?;
        write_out(ENTER);
        std::thread::Builder::new().spawn(move || {
            let keys = io::stdin().lock().bytes().map_while(Result::ok).map(Input::Key);
            let _ = keys.chain([Input::Closed]).try_for_each(|input| sender.send(input));
        })?;
        Ok(terminal)
    }

    pub(super) async fn input(&mut self) -> Input {
        self.inputs.recv().await.unwrap_or(Input::Closed)
    }

    /// `lines` gets the height of the screen. The line after an empty one is a heading.
    pub(super) fn draw(&self, lines: impl FnOnce(usize) -> Vec<String>) {
        let size = tcgetwinsize(io::stdout()).ok().filter(|size| size.ws_col > 0 && size.ws_row > 0);
        let (width, height) = size.map_or(DEFAULT_SIZE, |size| (size.ws_col.into(), size.ws_row.into()));
        let (mut screen, mut is_heading) = (String::new(), false);
        let lines = lines(height).into_iter().chain(std::iter::repeat(String::new()));
        for (row, line) in lines.take(height).enumerate() {
            let (style, line) = (u8::from(is_heading), line.chars().take(width).collect::<String>());
            screen += &format!("\x1b[{};1H\x1b[K\x1b[{style}m{line}\x1b[0m", row + 1);
            is_heading = line.is_empty();
        }
        write_out(screen);
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // The terminal may be gone.
        let _ = io::stdout().write_all(LEAVE).and_then(|()| io::stdout().flush());
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}
