//! Draws the screen. Colours say how bad something is; the words say it as well.

use palisade_control::render::plain;
use palisade_control::{ResourceStatus, Role};
use palisade_inspect::problem::{Level, progress};
use palisade_os::human;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Text};
use ratatui::widgets::{Block, Cell, Paragraph, Row as TableRow, Table, Wrap};

use super::model::{Row, Sample};
use super::view::View;

const HELP: &str = "\
 up, down, j, k     select a resource
 Enter              show details; q goes back
 /                  filter by name or problem; Esc clears the filter
 s                  sort by severity, name, writes, reads
 p                  show problems only
 q                  quit

 PEERS is connected/total. Rates are for the local disk.
 WAIT is the average latency of application writes.";

fn colour(level: Level) -> Style {
    match level {
        Level::Good => Style::new(),
        Level::Busy => Style::new().fg(Color::Cyan),
        Level::Weak => Style::new().fg(Color::Yellow),
        Level::Bad => Style::new().fg(Color::Red).add_modifier(Modifier::BOLD),
    }
}

pub fn draw(frame: &mut Frame<'_>, view: &mut View, sample: &Sample) {
    let [head, body, foot] =
        Layout::vertical([Constraint::Length(1), Constraint::Min(1), Constraint::Length(1)])
            .areas(frame.area());
    frame.render_widget(title(view, sample), head);
    if view.help {
        frame.render_widget(Paragraph::new(HELP).block(Block::bordered().title(" Keys ")), body);
    } else if view.one.is_some() {
        alone(frame, view, sample, body);
    } else {
        table(frame, view, body);
    }
    let foot_text = match (&view.error, view.types) {
        (Some(why), _) => Line::styled(plain(why), colour(Level::Bad)),
        (None, true) => Line::raw(format!("/{}_", plain(&view.filter))),
        (None, false) => Line::raw("q quit  Enter details  / filter  s sort  p problems  h help"),
    };
    frame.render_widget(foot_text, foot);
}

fn title(view: &View, sample: &Sample) -> Line<'static> {
    let count = |level| sample.rows.iter().filter(|row| row.level == level).count();
    let primary = sample.rows.iter().filter(|row| row.role == Role::Primary).count();
    let filter = if view.filter.is_empty() { String::new() } else { format!("  /{}", plain(&view.filter)) };
    Line::styled(
        format!(
            "{} resources, {primary} Primary, {} critical, {} degraded  sorted by {}{filter}",
            sample.rows.len(),
            count(Level::Bad),
            count(Level::Weak),
            view.order.name()
        ),
        Style::new().add_modifier(Modifier::REVERSED),
    )
}

const HEAD: [&str; 8] = ["NAME", "ROLE", "DISK", "PEERS", "WRITE/s", "WAIT", "READ/s", ""];

/// The columns that give way to name and problem on a narrow terminal, in this order.
const OPTIONAL: [usize; 6] = [6, 5, 4, 3, 2, 1];

const NAME_WIDTH_MAX: usize = 32;

fn cells(row: &Row) -> [String; 8] {
    let rate = |rate: f64| if rate > 0.0 { human::size(rate as u64) } else { "-".to_owned() };
    [
        plain(&row.name),
        row.role.to_string(),
        row.disk.clone(),
        format!("{}/{}", row.peers.0, row.peers.1),
        rate(row.written),
        row.latency.map_or_else(|| "-".to_owned(), wait),
        rate(row.read),
        plain(&row.says),
    ]
}

/// The columns that fit, with their widths.
fn columns(rows: &[[String; 8]], room: usize) -> Vec<(usize, usize)> {
    let longest = |at: usize| rows.iter().map(|row| row[at].chars().count()).fold(HEAD[at].len(), usize::max);
    let width = |at: usize| match at {
        0 => longest(at).min(NAME_WIDTH_MAX),
        // Numbers change with every sample, and the columns must not jump.
        4 | 6 => 9,
        5 => 6,
        _ => longest(at),
    };
    let mut columns: Vec<(usize, usize)> = (0..HEAD.len()).map(|at| (at, width(at))).collect();
    for optional in OPTIONAL {
        if columns.iter().map(|(_, width)| width + 1).sum::<usize>() > room + 1 {
            columns.retain(|(at, _)| *at != optional);
        }
    }
    columns
}

fn table(frame: &mut Frame<'_>, view: &mut View, area: Rect) {
    let cells: Vec<[String; 8]> = view.rows.iter().map(cells).collect();
    let columns = columns(&cells, area.width.into());
    let widths = columns.iter().map(|&(at, width)| match HEAD[at] {
        "" => Constraint::Fill(1),
        _ => Constraint::Length(u16::try_from(width).unwrap_or(u16::MAX)),
    });
    let rows = view.rows.iter().zip(&cells).map(|(row, cells)| {
        TableRow::new(columns.iter().map(|(at, _)| Cell::from(cells[*at].as_str()))).style(colour(row.level))
    });
    let head = TableRow::new(columns.iter().map(|(at, _)| HEAD[*at]));
    let table = Table::new(rows, widths)
        .header(head.style(Style::new().add_modifier(Modifier::BOLD)))
        .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
    frame.render_stateful_widget(table, area, &mut view.table);
}

/// Milliseconds in four digits at most.
fn wait(ms: f64) -> String {
    match ms {
        ms if ms < 10.0 => format!("{ms:.1} ms"),
        ms if ms < 1000.0 => format!("{ms:.0} ms"),
        ms => format!("{:.0} s", ms / 1000.0),
    }
}

fn alone(frame: &mut Frame<'_>, view: &View, sample: &Sample, area: Rect) {
    let name = plain(view.one.as_deref().unwrap_or_default());
    let text = view
        .alone(sample)
        .map_or_else(|| Text::raw("The resource is no longer running on this node."), described);
    let block = Block::bordered().title(format!(" {name} "));
    let paragraph = Paragraph::new(text).wrap(Wrap { trim: false }).scroll((view.scroll, 0));
    frame.render_widget(paragraph.block(block), area);
}

/// Everything about one resource.
fn described(resource: &ResourceStatus) -> Text<'static> {
    let mut lines = vec![Line::raw(format!("role {}", resource.role))];
    if resource.suspended() {
        lines.push(Line::styled(
            format!("I/O is suspended: {}", resource.suspended_text()),
            colour(Level::Bad),
        ));
    }
    for device in &resource.devices {
        let size = device.statistics.map_or_else(String::new, |s| human::size(s.size.saturating_mul(1024)));
        let quorum = if device.quorum { "" } else { ", no quorum" };
        let used = if device.open == Some(true) { ", in use" } else { "" };
        lines.push(Line::raw(format!(
            "volume {} /dev/drbd{}: {} {size}{quorum}{used}",
            device.volume, device.minor, device.disk_state
        )));
    }
    for peer in &resource.connections {
        lines.push(Line::raw(""));
        let waits = peer.waits_for.as_ref().map_or_else(String::new, |what| format!(", waiting for {what}"));
        let split = if peer.split_brain { ", split brain" } else { "" };
        lines.push(Line::raw(plain(&format!(
            "{}: {}, {}{waits}{split}",
            peer.name, peer.connection_state, peer.peer_role
        ))));
        for device in &peer.peer_devices {
            let differs = match device.out_of_sync {
                0 => String::new(),
                kib => format!(", {} out of sync", human::size(kib.saturating_mul(1024))),
            };
            let sync = device.sync.map_or_else(String::new, |_| format!(", {}", progress(peer, device)));
            lines.push(Line::raw(plain(&format!(
                "  volume {}: {}, {}{differs}{sync}",
                device.volume, device.peer_disk_state, device.replication_state
            ))));
        }
    }
    Text::from(lines)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use ratatui::crossterm::event::{KeyCode, KeyModifiers};
    use std::collections::HashMap;

    const ALL: &str = r#"[
        {"name": "web", "role": "Primary", "devices": [{"volume": 0, "minor": 1, "disk-state": "UpToDate", "open": true}],
         "connections": [{"peer-node-id": 1, "name": "bob", "connection-state": "Connected", "peer-role": "Secondary",
            "peer_devices": [{"volume": 0, "replication-state": "Established", "peer-disk-state": "UpToDate"}]}]},
        {"name": "log", "role": "Secondary", "devices": [{"volume": 0, "minor": 2, "disk-state": "UpToDate", "quorum": false}],
         "connections": [{"peer-node-id": 1, "name": "b\u001b[2Job", "connection-state": "Connecting", "peer-role": "Unknown"}]}]"#;

    fn shown(width: u16, keys: &[KeyCode]) -> String {
        drawn(ALL, width, keys)
    }

    fn drawn(all: &str, width: u16, keys: &[KeyCode]) -> String {
        let sample = Sample::new(ResourceStatus::read_all(all).unwrap(), HashMap::new(), &Sample::default());
        let mut view = View::default();
        view.rows(&sample);
        keys.iter().for_each(|key| assert!(view.key(*key, KeyModifiers::NONE, &sample)));
        let mut terminal = Terminal::new(TestBackend::new(width, 10)).unwrap();
        terminal.draw(|frame| draw(frame, &mut view, &sample)).unwrap();
        terminal.backend().to_string()
    }

    #[test]
    fn the_worst_comes_first_on_any_terminal() {
        let wide = shown(80, &[]);
        assert!(wide.contains("2 resources, 1 Primary, 1 critical, 0 degraded"), "{wide}");
        let places = ["log ", "no quorum", "web "].map(|word| wide.find(word).unwrap());
        assert!(places.is_sorted(), "{wide}");
        assert!(shown(40, &[]).contains("web"));
        shown(1, &[]);
    }

    #[test]
    fn keys_filter_and_go_into_one_resource() {
        let filtered = shown(80, &[KeyCode::Char('/'), KeyCode::Char('w'), KeyCode::Enter]);
        assert!(filtered.contains("web") && !filtered.contains("log "), "{filtered}");
        let one = shown(80, &[KeyCode::Enter]);
        assert!(one.contains("b\u{fffd}[2Job: Connecting") && !one.contains('\u{1b}'), "{one}");
        assert!(shown(80, &[KeyCode::Char('h')]).contains("sort by severity"));
    }

    #[test]
    fn numbers_give_way_to_names_and_problems() {
        let all = ALL.replace("\"web\"", "\"postgres-production-01\"").replace(", \"quorum\": false", "");
        let all = all.replace(r"b\u001b[2Job", "charlie");
        for (width, last, hidden) in [(100, "READ/s", "?"), (80, "WRITE/s", "READ"), (40, "NAME", "ROLE")] {
            let screen = drawn(&all, width, &[]);
            for whole in ["postgres-production-01", "charlie offline", last] {
                assert!(screen.contains(whole) && !screen.contains(hidden), "{screen}");
            }
        }
    }
}
