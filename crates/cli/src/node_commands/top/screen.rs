//! The state of `ringlane top`, and its updates on key presses and new readings.

use std::collections::VecDeque;

use ratatui::termion::event::Key;

use super::reading::{Counters, Reading, Sample, Sheet, TABS, Tab};
use crate::CliError;

/// Number of samples kept, one per plot column; the oldest sample is dropped first.
const HISTORY_MAX: usize = 512;
/// Columns that one key scrolls.
const SIDE_STEP: usize = 16;

/// All that is drawn.
pub(super) struct Screen {
    pub address: String,
    pub tab: Tab,
    /// The latest.
    pub counters: Counters,
    /// The latest first; never empty.
    pub history: VecDeque<Sample>,
    /// Of the present view, once it has come.
    pub sheet: Option<Result<Sheet, CliError>>,
    /// Why the latest reading has failed, if it has.
    pub failure: Option<CliError>,
    /// Rows and columns of the table that are scrolled away; drawing keeps them within it.
    pub scrolled: (usize, usize),
    /// Rows of the table that fit.
    pub page: usize,
    pub is_paused: bool,
    pub has_colours: bool,
}

impl Screen {
    pub(super) fn new(address: String, counters: Counters) -> Self {
        Self {
            address,
            tab: Tab::Overview,
            history: [counters.since(&counters)].into(),
            counters,
            sheet: None,
            failure: None,
            scrolled: (0, 0),
            page: 1,
            is_paused: false,
            has_colours: std::env::var_os("NO_COLOR").is_none(),
        }
    }

    /// The place of the present view in [`TABS`].
    pub(super) fn place(&self) -> usize {
        TABS.iter().position(|(tab, _)| *tab == self.tab).unwrap_or(0)
    }

    pub(super) fn take(&mut self, reading: Result<Reading, CliError>) {
        let Reading { counters, tab, sheet } = match reading {
            Ok(reading) => reading,
            Err(failure) => return self.failure = Some(failure),
        };
        self.failure.take_if(|_| counters.is_some());
        if sheet.is_some() && tab == self.tab && (!self.is_paused || self.sheet.is_none()) {
            self.sheet = sheet;
        }
        if let Some(counters) = counters.filter(|_| !self.is_paused) {
            self.history.truncate(HISTORY_MAX - 1);
            self.history.push_front(counters.since(&self.counters));
            self.counters = counters;
        }
    }

    /// Whether the key has chosen a view, which is then to be asked for.
    pub(super) fn press(&mut self, key: Key) -> bool {
        let (rows, columns) = &mut self.scrolled;
        match key {
            Key::Char(digit @ '1'..='9') => return self.choose(digit as usize - '1' as usize),
            Key::Char('\t') => return self.choose((self.place() + 1) % TABS.len()),
            Key::BackTab => return self.choose((self.place() + TABS.len() - 1) % TABS.len()),
            Key::Char('p' | ' ') => self.is_paused = !self.is_paused,
            Key::Down | Key::Char('j') => *rows = rows.saturating_add(1),
            Key::Up | Key::Char('k') => *rows = rows.saturating_sub(1),
            Key::PageDown => *rows = rows.saturating_add(self.page),
            Key::PageUp => *rows = rows.saturating_sub(self.page),
            Key::Home | Key::Char('g') => (*rows, *columns) = (0, 0),
            Key::End | Key::Char('G') => *rows = usize::MAX,
            Key::Right | Key::Char('l') => *columns += SIDE_STEP,
            Key::Left | Key::Char('h') => *columns = columns.saturating_sub(SIDE_STEP),
            _ => {}
        }
        false
    }

    fn choose(&mut self, place: usize) -> bool {
        let Some(&(tab, _)) = TABS.get(place) else { return false };
        (self.tab, self.sheet, self.scrolled) = (tab, None, (0, 0));
        true
    }
}
