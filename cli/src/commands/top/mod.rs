//! `duet top`: shows the status of the cluster on a live screen, with the request rates between two
//! updates.
//!
//! ```text
//! cluster ─ poll ─▶ Sample ─ model ─▶ Screen ─┐
//!                                             ├─ draw ─▶ cells of a terminal, or lines of text (--once)
//! keys ─────────────────── view ─▶ View ──────┘
//! ```
//!
//! The model knows no terminal, and the drawing knows no cluster. If an update fails, the last
//! screen stays, and its first line says why.

mod columns;
mod draw;
mod model;
mod view;

use std::{
    io::{self, IsTerminal, Write},
    pin::pin,
    thread,
    time::{Duration, Instant},
};

use duet_client::Client;
use duet_command::{
    failure::{Exit, Failure},
    output::Printer,
};
use duet_report::{collect, copies, slow};
use ratatui::{
    Terminal,
    backend::{TermionBackend, TestBackend},
    termion::{event::Key, input::TermRead, raw::IntoRawMode, screen::IntoAlternateScreen, terminal_size},
};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
    time::{sleep, timeout},
};

use self::{
    draw::{Shown, draw},
    model::{Sample, Screen},
    view::{Then, View},
};
use crate::args::Top;

/// The time limit for reading switches. Without a quorum the catalog cannot answer, but the rest
/// can be shown.
const ASIDE: Duration = Duration::from_secs(1);
/// The width of a frame that is printed without a terminal.
const WIDTH: u16 = 160;
/// The number of typed keys that wait for the next frame.
const KEYS: usize = 64;

/// Runs the command.
pub(crate) async fn run(client: &Client, options: &Top, printer: Printer) -> Result<Exit, Failure> {
    if options.once {
        return once(client, options, printer).await;
    }
    live(client, options).await
}

/// Checks that there is a terminal.
///
/// # Errors
/// If there is none and `--once` is missing.
pub(crate) fn fits(options: &Top, printer: Printer) -> Result<(), Failure> {
    if options.once || !printer.json() && io::stdout().is_terminal() && io::stdin().is_terminal() {
        return Ok(());
    }
    Err(Failure::usage("`duet top` needs a terminal; add --once to print the state once, also with -o json"))
}

/// Asks the cluster twice, to know the rates, and prints one frame.
async fn once(client: &Client, options: &Top, printer: Printer) -> Result<Exit, Failure> {
    let begun = Instant::now();
    let before = look(client, begun).await?;
    let now = later(client, options, begun).await?;
    let screen = Screen::new(Some(&before), &now);
    let view = View::default();
    let width = terminal_size().ok().filter(|_| io::stdout().is_terminal()).map_or(WIDTH, |(width, _)| width);
    printer.answer(&screen, || {
        let shown = Shown { screen: &screen, view: &view, stale: None, live: false };
        text(width, draw::whole(&screen, &view), &shown)
    })?;
    Ok(if screen.problems.is_empty() { Exit::Done } else { Exit::Unhealthy })
}

/// A frame as lines of text.
fn text(width: u16, height: u16, shown: &Shown<'_>) -> String {
    let Ok(mut terminal) = Terminal::new(TestBackend::new(width, height));
    let Ok(_) = terminal.draw(|frame| {
        draw(frame, shown);
    });
    let buffer = terminal.backend().buffer();
    let cells = |y: u16| (0..width).map(move |x| buffer.cell((x, y)).map_or(" ", |cell| cell.symbol()));
    let lines: Vec<String> = (0..height).map(|y| cells(y).collect::<String>().trim_end().to_owned()).collect();
    lines.join("\n").trim_end().to_owned() + "\n"
}

/// Asks all nodes.
async fn look(client: &Client, begun: Instant) -> Result<Sample, Failure> {
    let (mut report, answers) = collect::look(client).await?;
    let at = begun.elapsed();
    report.notes.extend(copies::of(&answers).iter().map(ToString::to_string));
    if timeout(ASIDE, collect::add_switches(client, &mut report)).await.is_err() {
        report.notes.push("switches and late writes are missing, because the catalog does not answer".into());
    }
    Ok(Sample { at, report, slow: slow::of(&answers) })
}

/// Asks all nodes after a pause.
async fn later(client: &Client, options: &Top, begun: Instant) -> Result<Sample, Failure> {
    sleep(options.interval).await;
    look(client, begun).await
}

/// Updates the screen until the user quits. Restores the terminal in every case.
async fn live(client: &Client, options: &Top) -> Result<Exit, Failure> {
    let begun = Instant::now();
    let mut state = State { before: None, now: look(client, begun).await?, failed: None, view: View::default() };
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut resized = signal(SignalKind::window_change())?;
    let mut keys = keys()?;
    let mut terminal = Terminal::new(TermionBackend::new(io::stdout().into_raw_mode()?.into_alternate_screen()?))?;
    terminal.hide_cursor()?;
    let mut next = pin!(later(client, options, begun));
    loop {
        terminal.draw(|frame| state.draw(frame, begun.elapsed()))?;
        tokio::select! {
            biased;
            _ = terminate.recv() => break,
            _ = hangup.recv() => break,
            key = keys.recv() => match key.map(|key| state.view.key(key)) {
                Some(Then::Draw) => {}
                // After the end of standard input, no key could quit.
                Some(Then::Quit) | None => break,
            },
            // The next frame has the new size.
            _ = resized.recv() => {}
            sample = &mut next => {
                state.heard(sample);
                next.set(later(client, options, begun));
            }
        }
    }
    terminal.show_cursor()?;
    terminal.backend_mut().flush()?;
    Ok(Exit::Done)
}

/// Reads keys on a thread that ends with the process, because a read from a terminal cannot be
/// cancelled.
fn keys() -> io::Result<mpsc::Receiver<Key>> {
    let (typed, keys) = mpsc::channel(KEYS);
    thread::Builder::new().name("keys".into()).spawn(move || {
        for key in io::stdin().lock().keys() {
            let Ok(key) = key else { return };
            if typed.blocking_send(key).is_err() {
                return;
            }
        }
    })?;
    Ok(keys)
}

/// The latest answers, those before them, and the user's choices.
struct State {
    before: Option<Sample>,
    now: Sample,
    /// The reason why the last update failed.
    failed: Option<String>,
    view: View,
}

impl State {
    fn heard(&mut self, sample: Result<Sample, Failure>) {
        match sample {
            Ok(sample) => {
                self.before = Some(std::mem::replace(&mut self.now, sample));
                self.failed = None;
            }
            Err(failure) => self.failed = Some(failure.to_string()),
        }
    }

    fn draw(&mut self, frame: &mut ratatui::Frame<'_>, elapsed: Duration) {
        let screen = Screen::new(self.before.as_ref(), &self.now);
        let age = elapsed.saturating_sub(self.now.at).as_secs();
        let stale = self.failed.as_deref().map(|why| (why, age));
        let (first, rows) = draw(frame, &Shown { screen: &screen, view: &self.view, stale, live: true });
        self.view.drawn(first, rows);
    }
}

#[cfg(test)]
mod tests {
    use duet_report::traffic::Traffic;

    use super::{model::tests::strong, *};

    #[test]
    fn a_failed_look_leaves_what_was_seen() {
        let sample = |seconds, applied| Sample {
            at: Duration::from_secs(seconds),
            report: strong([Some(applied); 3]),
            slow: Vec::new(),
        };
        let mut state = State { before: None, now: sample(1, 10), failed: None, view: View::default() };
        state.heard(Err(Failure::failed("nobody answers")));
        assert!(state.failed.is_some() && state.before.is_none() && state.now.at == Duration::from_secs(1));
        state.heard(Ok(sample(6, 60)));
        let screen = Screen::new(state.before.as_ref(), &state.now);
        assert_eq!((state.failed, screen.namespaces[0].requests), (None, Some(Traffic::default())));
    }

    #[test]
    fn a_frame_that_is_printed_holds_everything() {
        let screen = Screen::new(
            None,
            &Sample { at: Duration::ZERO, report: strong([Some(1), None, None]), slow: Vec::new() },
        );
        let view = View::default();
        let shown = Shown { screen: &screen, view: &view, stale: None, live: false };
        let frame = text(WIDTH, draw::whole(&screen, &view), &shown);
        assert!(!frame.contains("more") && !frame.contains("quit") && !frame.contains(" \n"), "{frame}");
        for problem in &screen.problems {
            assert!(frame.contains(&format!("✗ {problem}")), "{problem} is not in\n{frame}");
        }
    }
}
