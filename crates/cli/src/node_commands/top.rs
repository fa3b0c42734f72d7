//! `ringlane top`: a live terminal dashboard for one node.
//!
//! One thread polls the node ([`reading`]), a second reads the keyboard and a third waits for
//! signals; the main thread redraws ([`drawing`]) on an event from any of them. A hanging node
//! therefore blocks neither keyboard input nor exit. Only the data of the current view and the
//! statistics for the plots are requested.

use std::io::{self, IsTerminal};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use ratatui::Terminal;
use ratatui::backend::TermionBackend;
use ratatui::termion::event::Key;
use ratatui::termion::input::TermRead;
use ratatui::termion::raw::IntoRawMode;
use ratatui::termion::screen::IntoAlternateScreen;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGWINCH};
use signal_hook::iterator::Signals;

use super::{NodeArguments, Outcome};
use crate::CliError;
use reading::{Counters, Reading, Tab};
use ringlane_config::values::UnitDuration;
use screen::Screen;

mod drawing;
mod reading;
mod screen;

/// Shortest time between two readings, whatever is wished.
const EVERY_MIN: Duration = Duration::from_millis(100);
/// Maximum number of events waiting to be drawn; a sender blocks while the queue is full.
const NEWS_MAX: usize = 16;

/// Which node is shown, and how often.
#[derive(Args, Debug)]
pub struct TopArguments {
    /// The refresh interval
    #[arg(long, value_name = "DURATION", default_value = "1s")]
    every: UnitDuration,
    /// With --json, which prints one line per refresh, exit after this many lines
    #[arg(long, value_name = "NUMBER", value_parser = super::count, requires = "json")]
    count: Option<usize>,
    #[command(flatten)]
    pub(super) node: NodeArguments,
}

/// What the screen has to react to.
enum News {
    Reading(Box<Result<Reading, CliError>>),
    Key(Key),
    Resized,
    End,
}

pub(super) fn run(TopArguments { every, count, node }: TopArguments) -> Outcome {
    let every = every.0.max(EVERY_MIN);
    if node.json {
        return print_lines(&node, every, count);
    }
    if !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        return Err(
            CliError("`ringlane top` needs a terminal: for a script add --json".into()).into()
        );
    }
    // A wrong address or login is reported as in any other command.
    let first = Counters::ask(&mut node.node_client())?;
    let screen = Screen::new(node.port().to_string(), first);
    let shown = render(screen, node, every);
    Ok(shown.map_err(|error| CliError(format!("cannot use the terminal: {error}")))?)
}

fn print_lines(node: &NodeArguments, every: Duration, count: Option<usize>) -> Outcome {
    let mut node_client = node.node_client();
    let mut before = Counters::ask(&mut node_client)?;
    for _ in 0..count.unwrap_or(usize::MAX) {
        thread::sleep(every);
        let now = Counters::ask(&mut node_client)?;
        let sample = serde_json::to_value(now.since(&before)).expect("numbers are JSON");
        node.print(&sample, "")?;
        before = now;
    }
    Ok(())
}

/// Draws until the user or a signal ends it. The other threads end with the process.
fn render(mut screen: Screen, node: NodeArguments, every: Duration) -> io::Result<()> {
    let (sender, news) = mpsc::sync_channel(NEWS_MAX);
    let (wish, wishes) = mpsc::channel();
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM, SIGWINCH])?;
    // Dropping it gives the terminal back as it was.
    let out = io::stdout().into_raw_mode()?.into_alternate_screen()?;
    let mut terminal = Terminal::new(TermionBackend::new(out))?;
    let [for_readings, for_keys, for_signals] = [sender.clone(), sender.clone(), sender];
    thread::Builder::new().spawn(move || ask(&node, every, &wishes, &for_readings))?;
    thread::Builder::new().spawn(move || {
        let keys = io::stdin().keys().map_while(Result::ok).map(News::Key);
        keys.chain([News::End]).try_for_each(|news| for_keys.send(news))
    })?;
    thread::Builder::new().spawn(move || {
        let news = |signal| if signal == SIGWINCH { News::Resized } else { News::End };
        signals.forever().try_for_each(|signal| for_signals.send(news(signal)))
    })?;
    let outcome = loop {
        if let Err(error) = terminal.draw(|frame| drawing::draw(&mut screen, frame)) {
            break Err(error);
        }
        match news.recv() {
            Ok(News::Key(Key::Char('q') | Key::Ctrl('c')) | News::End) | Err(_) => break Ok(()),
            Ok(News::Key(key)) => {
                if screen.press(key) {
                    let _ = wish.send(screen.tab);
                }
            }
            Ok(News::Reading(reading)) => screen.take(*reading),
            Ok(News::Resized) => {}
        }
    };
    // One that has hung up cannot be given back, and the libraries panic when they try.
    if !io::stdout().is_terminal() {
        std::mem::forget(terminal);
        return Ok(());
    }
    outcome
}

/// Asks at its pace, and for a view at once when it is chosen.
fn ask(node: &NodeArguments, every: Duration, wishes: &Receiver<Tab>, news: &SyncSender<News>) {
    let (mut node_client, mut tab) = (node.node_client(), Tab::Overview);
    let mut due = Instant::now() + every;
    loop {
        let wish = wishes.recv_timeout(due.saturating_duration_since(Instant::now()));
        match wish {
            Ok(wished) => tab = wishes.try_iter().last().unwrap_or(wished),
            Err(RecvTimeoutError::Timeout) => due = Instant::now() + every,
            Err(RecvTimeoutError::Disconnected) => return,
        }
        let reading = Reading::ask(&mut node_client, tab, wish.is_err());
        if news.send(News::Reading(Box::new(reading))).is_err() {
            return;
        }
    }
}
