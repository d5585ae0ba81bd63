//! Which rows are shown, in which order, and what keys do.

use palisade_control::ResourceStatus;
use palisade_inspect::problem::Level;
use ratatui::crossterm::event::{KeyCode, KeyModifiers};
use ratatui::widgets::TableState;

use super::model::{Row, Sample};

/// The order of the rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    /// The worst first.
    #[default]
    Severity,
    Name,
    Written,
    Read,
}

impl Order {
    fn next(self) -> Self {
        match self {
            Self::Severity => Self::Name,
            Self::Name => Self::Written,
            Self::Written => Self::Read,
            Self::Read => Self::Severity,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Severity => "severity",
            Self::Name => "name",
            Self::Written => "writes",
            Self::Read => "reads",
        }
    }
}

/// What is on the screen.
#[derive(Default)]
pub struct View {
    pub rows: Vec<Row>,
    pub table: TableState,
    pub order: Order,
    pub filter: String,
    /// Letters go into the filter.
    pub types: bool,
    pub problems: bool,
    pub help: bool,
    /// The resource that is shown alone.
    pub one: Option<String>,
    pub scroll: u16,
    /// Why there is no new picture.
    pub error: Option<String>,
}

impl View {
    /// Chooses and sorts the rows. The same resource stays selected.
    pub fn rows(&mut self, sample: &Sample) {
        let selected = self.selected().map(|row| row.name.clone());
        let filter = self.filter.to_lowercase();
        let shows = |row: &&Row| {
            let found =
                || row.name.to_lowercase().contains(&filter) || row.says.to_lowercase().contains(&filter);
            found() && (!self.problems || row.level > Level::Good)
        };
        let mut rows: Vec<Row> = sample.rows.iter().filter(shows).cloned().collect();
        rows.sort_by(|a, b| {
            let by_name = || a.name.cmp(&b.name);
            match self.order {
                Order::Severity => b.level.cmp(&a.level).then_with(by_name),
                Order::Name => by_name(),
                Order::Written => b.written.total_cmp(&a.written).then_with(by_name),
                Order::Read => b.read.total_cmp(&a.read).then_with(by_name),
            }
        });
        self.rows = rows;
        let at = selected.and_then(|name| self.rows.iter().position(|row| row.name == name));
        let last = self.rows.len().saturating_sub(1);
        let at = at.or(self.table.selected()).map_or(0, |at| at.min(last));
        self.table.select((!self.rows.is_empty()).then_some(at));
    }

    fn selected(&self) -> Option<&Row> {
        self.rows.get(self.table.selected()?)
    }

    /// The resource that is shown alone, if it is still there.
    pub fn alone<'s>(&self, sample: &'s Sample) -> Option<&'s ResourceStatus> {
        let name = self.one.as_ref()?;
        sample.all.iter().find(|resource| resource.name == *name)
    }

    /// Does what a key says; false to leave.
    pub fn key(&mut self, key: KeyCode, with: KeyModifiers, sample: &Sample) -> bool {
        if with.contains(KeyModifiers::CONTROL) {
            return !matches!(key, KeyCode::Char('c' | 'd'));
        }
        if self.types {
            match key {
                KeyCode::Char(letter) => self.filter.push(letter),
                KeyCode::Backspace => drop(self.filter.pop()),
                KeyCode::Esc => {
                    self.filter.clear();
                    self.types = false;
                }
                _ => self.types = false,
            }
            self.rows(sample);
            return true;
        }
        let is_deep = self.one.is_some() || self.help;
        match key {
            KeyCode::Esc | KeyCode::Char('q') if is_deep => (self.one, self.help) = (None, false),
            KeyCode::Char('q') => return false,
            KeyCode::Esc => self.filter.clear(),
            KeyCode::Char('h' | '?') => self.help = !self.help,
            KeyCode::Char('/') => self.types = true,
            KeyCode::Char('s') => self.order = self.order.next(),
            KeyCode::Char('p') => self.problems = !self.problems,
            KeyCode::Enter => {
                self.one = self.selected().map(|row| row.name.clone());
                self.scroll = 0;
            }
            KeyCode::Up | KeyCode::Char('k') => self.moves(-1),
            KeyCode::Down | KeyCode::Char('j') => self.moves(1),
            KeyCode::PageUp => self.moves(-10),
            KeyCode::PageDown => self.moves(10),
            KeyCode::Home | KeyCode::Char('g') => self.moves(i32::MIN),
            KeyCode::End | KeyCode::Char('G') => self.moves(i32::MAX),
            _ => {}
        }
        self.rows(sample);
        true
    }

    fn moves(&mut self, by: i32) {
        let steps = usize::try_from(by.unsigned_abs()).unwrap_or(usize::MAX);
        if self.one.is_some() {
            let steps = u16::try_from(steps).unwrap_or(u16::MAX);
            self.scroll =
                if by < 0 { self.scroll.saturating_sub(steps) } else { self.scroll.saturating_add(steps) };
            return;
        }
        let at = self.table.selected().unwrap_or(0);
        let at = if by < 0 { at.saturating_sub(steps) } else { at.saturating_add(steps) };
        self.table.select(Some(at.min(self.rows.len().saturating_sub(1))));
    }
}
