//! Draws `ringlane top`: a header with the status and the view tabs, the current view, and a footer with the key
//! bindings.
//!
//! The layout is designed for 80 by 24 and expands on larger terminals. It uses only the terminal's
//! own colours, so it suits light and dark themes.

use ratatui::Frame;
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Layout, Rect};
use ratatui::style::{Color, Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Paragraph, RenderDirection, Sparkline, Wrap};

use super::reading::{Sample, Sheet, TABS, Tab};
use super::screen::Screen;
use crate::node_commands::units::{bytes, count, micros, percent, span};
use ringlane_config::values::printable;

/// A plot: its title, the value taken from a sample, the unit formatter, the colour, and a fixed
/// maximum (otherwise the highest value).
type Plot = (&'static str, fn(&Sample) -> f64, fn(f64) -> String, Color, Option<f64>);

const PLOTS: [Plot; 4] = [
    ("Requests/s", |it| it.requests_per_second, count, Color::Cyan, None),
    ("Latency p99", |it| it.p99_us, micros, Color::Yellow, None),
    ("Hit ratio", |it| it.hit_ratio, percent, Color::Green, Some(1.0)),
    ("Evictions/s", |it| it.evictions_per_second, count, Color::Magenta, None),
];
/// Steps of a plot's height, more than any terminal has.
const PLOT_STEPS: u64 = 1000;
/// Cells of a meter, and columns that a core takes with its meter.
const METER_CELLS: usize = 10;
const CORE_COLUMNS: usize = 25;

pub(super) fn draw(screen: &mut Screen, frame: &mut Frame<'_>) {
    let [head, status, tabs, body, foot] =
        Layout::vertical([Length(1), Length(1), Length(1), Fill(1), Length(1)]).areas(frame.area());
    frame.render_widget(head_line(screen), head);
    frame.render_widget(status_line(screen), status);
    let names = TABS.iter().enumerate().map(|(place, (tab, name))| {
        let name = Span::raw(format!(" {} {name} ", place + 1));
        if *tab == screen.tab { name.reversed().bold() } else { name }
    });
    frame.render_widget(Line::from_iter(names), tabs);
    let mut position = String::new();
    // Taken, since drawing it changes what is scrolled to.
    let sheet = screen.sheet.take();
    match (&screen.failure, &sheet) {
        // Stale statistics would be mistaken for current values.
        (Some(failure), _) => {
            frame.render_widget(warning(screen, &format!("{failure} (trying again)")), body)
        }
        (None, _) if screen.tab == Tab::Overview => overview(screen, frame, body),
        (None, Some(Ok(sheet))) => position = table(screen, sheet, frame, body),
        (None, Some(Err(refusal))) => frame.render_widget(warning(screen, &refusal.0), body),
        (None, None) => frame.render_widget("asking the node".dim(), body),
    }
    screen.sheet = sheet;
    frame.render_widget("q quit  1-8 or Tab view  arrows scroll  p pause".dim(), foot);
    frame.render_widget(Line::raw(position).right_aligned(), foot);
}

fn coloured(screen: &Screen, colour: Color) -> Style {
    if screen.has_colours { Style::new().fg(colour) } else { Style::new() }
}

fn warning(screen: &Screen, text: &str) -> Paragraph<'static> {
    Paragraph::new(printable(text)).style(coloured(screen, Color::Red)).wrap(Wrap { trim: true })
}

fn head_line(screen: &Screen) -> Line<'static> {
    let (general, now) = (&screen.counters.general, &screen.history[0]);
    let state = match screen.failure {
        Some(_) => "no answer".into(),
        None => format!(
            "up {}  {} requests/s  p99 {}",
            span(general.number("uptime")),
            count(now.requests_per_second),
            micros(now.p99_us)
        ),
    };
    let paused = if screen.is_paused { "  paused".bold() } else { Span::raw("") };
    Line::from(vec![
        format!("ringlane {}", screen.address).bold(),
        paused,
        format!("  {state}").into(),
    ])
}

/// The status of the node or its cluster, unless that is stale.
fn status_line(screen: &Screen) -> Line<'static> {
    let stats = &screen.counters.cluster;
    let colour = match stats.text("state") {
        "healthy" => Color::Green,
        "degraded" | "unavailable" => Color::Red,
        _ => Color::Yellow,
    };
    let summary = if screen.failure.is_some() { "" } else { stats.text("summary") };
    Line::styled(printable(summary), coloured(screen, colour))
}

/// Draws the part of a table that is scrolled to, below its headings; returns which part that is.
fn table(screen: &mut Screen, sheet: &Sheet, frame: &mut Frame<'_>, area: Rect) -> String {
    let sentences = sheet.about.iter().flat_map(|it| wrapped(&printable(it), area.width.into()));
    let sentences: Vec<Line<'_>> =
        sentences.take(usize::from(area.height) / 2).map(Line::raw).collect();
    let about_rows = sentences.len() as u16 + u16::from(!sentences.is_empty());
    let [about, area] = Layout::vertical([Length(about_rows), Fill(1)]).areas(area);
    frame.render_widget(Paragraph::new(sentences), about);
    let Some((headings, rows)) = sheet.lines.split_first() else { return String::new() };
    screen.page = usize::from(area.height).saturating_sub(1).max(1);
    let widest = sheet.lines.iter().map(|line| line.chars().count()).max().unwrap_or(0);
    let first = screen.scrolled.0.min(rows.len().saturating_sub(screen.page));
    let left = screen.scrolled.1.min(widest.saturating_sub(area.width.into()));
    screen.scrolled = (first, left);
    let cut = |line: &String| Line::raw(line.chars().skip(left).collect::<String>());
    let shown = rows[first..].iter().take(screen.page).map(cut);
    let lines: Vec<Line<'_>> = std::iter::once(cut(headings).bold()).chain(shown).collect();
    let last = first + lines.len() - 1;
    frame.render_widget(Paragraph::new(lines), area);
    let more = if left + usize::from(area.width) < widest { "more → " } else { "" };
    if rows.is_empty() {
        String::new()
    } else {
        format!("{more}{}-{last} of {}", first + 1, rows.len())
    }
}

/// Wraps a sentence into lines. A paragraph widget also wraps, but does not report how much space
/// it leaves.
fn wrapped(sentence: &str, width: usize) -> Vec<String> {
    let mut lines = Vec::<String>::new();
    for word in sentence.split(' ') {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < width => {
                line.extend([" ", word])
            }
            _ => lines.push(word.into()),
        }
    }
    lines
}

fn overview(screen: &Screen, frame: &mut Frame<'_>, area: Rect) {
    let (stats, cores) = (stats(screen), cores(screen, area.width));
    let heights =
        [Length(stats.len() as u16), Fill(1), Length((cores.len() as u16).min(area.height / 4))];
    let [above, middle, below] = Layout::vertical(heights).areas(area);
    frame.render_widget(Paragraph::new(stats), above);
    frame.render_widget(Paragraph::new(cores), below);
    let halves = Layout::vertical([Fill(1); 2]).areas::<2>(middle);
    let quarters =
        halves.into_iter().flat_map(|half| Layout::horizontal([Fill(1); 2]).areas::<2>(half));
    for (plot, area) in PLOTS.into_iter().zip(quarters) {
        frame.render_widget(sparkline(screen, plot, area.width), area);
    }
}

fn stats(screen: &Screen) -> Vec<Line<'static>> {
    let (general, now) = (&screen.counters.general, &screen.history[0]);
    let [gets, sets] = [now.gets_per_second, now.sets_per_second].map(count);
    let [received, sent] = [now.received_bytes_per_second, now.sent_bytes_per_second].map(bytes);
    let [p50, p99, p999] = [now.p50_us, now.p99_us, now.p999_us].map(micros);
    let [hits, misses] = ["get_hits", "get_misses"].map(|name| general.number(name));
    // Earlier releases report only the items' own bytes, which stay well below the limit of a full node.
    let used = screen.counters.of_cores("used_bytes").iter().sum::<f64>().max(now.bytes as f64);
    let limit = now.limit_bytes as f64;
    let most = general.number("max_connections");
    let rows = [
        (
            "Requests",
            format!("{}/s", count(now.requests_per_second)),
            format!("{gets} gets, {sets} sets on this node's items"),
        ),
        ("Latency", format!("p99 {p99}"), format!("p50 {p50}, p99.9 {p999}, over 10 s")),
        (
            "Hit ratio",
            percent(now.hit_ratio),
            format!("{} in all", percent(hits / (hits + misses))),
        ),
        (
            "Memory",
            bytes(used),
            format!(
                "{} of {}, {} items",
                meter(used / limit),
                bytes(limit),
                count(now.items as f64)
            ),
        ),
        (
            "Clients",
            format!("{} of {most}", now.connections),
            format!("{received}/s received, {sent}/s sent"),
        ),
    ];
    let line = |(name, stat, more)| {
        Line::from(vec![format!("{name:11}").into(), format!("{stat:15} ").bold(), Span::raw(more)])
    };
    rows.map(line).into()
}

fn cores(screen: &Screen, width: u16) -> Vec<Line<'static>> {
    let busy = screen.history[0].busy.iter().enumerate();
    let meters: Vec<String> =
        busy.map(|(core, share)| format!("core {core:<2} {:16} ", meter(*share))).collect();
    meters
        .chunks((usize::from(width) / CORE_COLUMNS).max(1))
        .map(|row| row.concat().into())
        .collect()
}

fn meter(share: f64) -> String {
    let full = ((share * METER_CELLS as f64).round() as usize).min(METER_CELLS);
    format!("{}{} {}", "█".repeat(full), "░".repeat(METER_CELLS - full), percent(share))
}

fn sparkline(
    screen: &Screen,
    (title, stat, unit, colour, top): Plot,
    width: u16,
) -> Sparkline<'static> {
    let shown = screen.history.iter().take(width.saturating_sub(2).into());
    let stats: Vec<f64> = shown.map(stat).collect();
    let top = top.unwrap_or(stats.iter().copied().fold(0.0, f64::max));
    // What is not a number has no height.
    let heights = stats.iter().map(|stat| (stat / top * PLOT_STEPS as f64) as u64);
    let scale = Line::raw(format!(" 0 to {} ", unit(top))).right_aligned();
    let border = Block::bordered().style(Style::reset()).title(format!(" {title} ")).title(scale);
    let plot =
        Sparkline::default().data(heights).max(PLOT_STEPS).direction(RenderDirection::RightToLeft);
    plot.style(coloured(screen, colour)).block(border)
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use ratatui::termion::event::Key;

    use super::super::reading::Reading;
    use super::super::reading::tests::after;
    use super::*;

    fn drawn(screen: &mut Screen, width: u16, height: u16) -> String {
        let Ok(mut terminal) = Terminal::new(TestBackend::new(width, height));
        let Ok(_) = terminal.draw(|frame| draw(screen, frame));
        terminal.backend().to_string()
    }

    fn rows(tab: Tab) -> Reading {
        let lines = (0..=100).map(|row| format!("row {row}.")).collect();
        Reading { counters: Some(after(2)), tab, sheet: Some(Ok(Sheet { about: vec![], lines })) }
    }

    #[test]
    fn any_size_is_drawn_and_the_usual_one_has_all_figures() {
        let mut screen = Screen::new("node:1".into(), after(1));
        screen.take(Ok(rows(Tab::Overview)));
        let text = drawn(&mut screen, 80, 24);
        for part in ["400/s", "75.0%", "core 1  █████░░░░░ 50.0%", "8 Cluster"]
        {
            assert!(text.contains(part), "{part} in {text}");
        }
        for key in ['1', '3'] {
            screen.press(Key::Char(key));
            screen.take(Ok(rows(screen.tab)));
            for (width, height) in [(1, 0), (1, 1), (3, 40), (40, 3), (20, 8), (300, 90)] {
                drawn(&mut screen, width, height);
            }
        }
    }

    #[test]
    fn a_table_scrolls_below_its_headings_and_a_late_one_of_another_view_is_not_shown() {
        let mut screen = Screen::new("node:1".into(), after(1));
        screen.press(Key::Char('3'));
        screen.take(Ok(rows(Tab::Latency)));
        assert!(!drawn(&mut screen, 80, 24).contains("row 0."));
        screen.take(Ok(rows(Tab::SlowLog)));
        screen.press(Key::End);
        assert!(drawn(&mut screen, 80, 24).contains("82-100 of 100"));
        screen.press(Key::Up);
        let text = drawn(&mut screen, 80, 24);
        assert!(text.contains("row 0.") && text.contains("row 81.") && !text.contains("row 100."));
    }
}
