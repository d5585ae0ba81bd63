//! What the lines say. Nothing here reads a clock or writes to a terminal.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use palisade_control::render::plain;
use palisade_os::human;
use palisade_ui::progress::Work;

/// The time whose speed counts for the rate and the time left.
const WINDOW: Duration = Duration::from_secs(15);
/// A bar is as wide as this, or left out.
const BAR: std::ops::RangeInclusive<usize> = 10..=30;

/// Columns and rows of a terminal.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub columns: usize,
    pub rows: usize,
}

impl Size {
    /// Those of the terminal on standard error.
    pub fn of_terminal() -> Self {
        terminal_size::terminal_size_of(std::io::stderr()).map_or(
            Self { columns: 80, rows: 24 },
            |(width, height)| Self { columns: width.0.into(), rows: height.0.into() },
        )
    }
}

/// All that goes on, and how fast.
#[derive(Default)]
pub struct Picture {
    works: Vec<Work>,
    /// What was done when, by what the work is about.
    past: HashMap<String, VecDeque<(Instant, u64)>>,
}

impl Picture {
    /// Takes what goes on at this moment.
    pub fn learn(&mut self, works: Vec<Work>, now: Instant) {
        self.past.retain(|about, _| works.iter().any(|work| work.about == *about));
        for work in &works {
            let Some((done, _)) = work.done else { continue };
            let past = self.past.entry(work.about.clone()).or_default();
            // Work that began anew, or got more, has no speed for a moment.
            if past.back().is_some_and(|(_, before)| *before > done) {
                past.clear();
            }
            past.push_back((now, done));
            while past.len() > 2 && past.get(1).is_some_and(|(then, _)| now.duration_since(*then) >= WINDOW) {
                past.pop_front();
            }
        }
        self.works = works;
    }

    /// Bytes a second, once two looks have shown any.
    fn rate(&self, about: &str) -> Option<f64> {
        let past = self.past.get(about)?;
        let ((began, first), (now, last)) = (past.front()?, past.back()?);
        let seconds = now.duration_since(*began).as_secs_f64();
        (seconds > 0.0).then(|| (last - first) as f64 / seconds)
    }

    /// A line for each work: what it is, and how far.
    fn pairs(&self) -> Vec<(String, String, Option<f64>)> {
        let line = |work: &Work| {
            let rate = self.rate(&work.about);
            (plain(&work.about), far(work.done, work.says.as_deref(), rate), work.done.map(part))
        };
        self.works.iter().map(line).collect()
    }

    /// For a log.
    pub fn lines(&self) -> Vec<String> {
        self.pairs().into_iter().map(|(about, far, _)| format!("{about} {far}")).collect()
    }

    /// For a terminal of this size: a line each, or one about all where they do not fit.
    pub fn text(&self, size: Size) -> String {
        // The last column stays free: some terminals go to the next line when it is written.
        let columns = size.columns.saturating_sub(1).max(1);
        let mut pairs = self.pairs();
        if pairs.len() > size.rows.saturating_sub(1).max(1) {
            pairs = vec![self.together()];
        }
        let widest = pairs.iter().map(|(about, ..)| about.chars().count()).max().unwrap_or(0);
        let texts =
            pairs.iter().map(|(about, far, _)| fitted(about, far, widest, columns)).collect::<Vec<_>>();
        let longest = texts.iter().map(|text| text.chars().count()).max().unwrap_or(0);
        // Two blanks and the ends of the bar.
        let room = columns.saturating_sub(longest + 3).min(*BAR.end());
        let lines = texts.iter().zip(&pairs).map(|(text, (.., part))| match part {
            Some(part) if room >= *BAR.start() => format!("{text:longest$} {}", bar(*part, room)),
            _ => text.clone(),
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    /// The sum of all.
    fn together(&self) -> (String, String, Option<f64>) {
        let sums = self.works.iter().filter_map(|work| work.done);
        let sum = sums.reduce(|a, b| (a.0.saturating_add(b.0), a.1.saturating_add(b.1)));
        let rate = self.works.iter().filter_map(|work| self.rate(&work.about)).reduce(|a, b| a + b);
        (format!("{} tasks", self.works.len()), far(sum, None, rate), sum.map(part))
    }
}

/// The part that is done, from 0 to 1.
fn part((done, all): (u64, u64)) -> f64 {
    if all == 0 { 1.0 } else { done as f64 / all as f64 }
}

/// `42 % 110 MiB/s 3 min left`
fn far(done: Option<(u64, u64)>, says: Option<&str>, rate: Option<f64>) -> String {
    let mut words = Vec::new();
    if let Some((done, all)) = done {
        let percent = (u128::from(done) * 100).checked_div(all.into()).unwrap_or(100);
        words.push(format!("{percent} %"));
        if let (Some(rate), None) = (rate, says) {
            words.push(format!("{}/s", human::size(rate as u64)));
            if rate > 0.0 {
                let left = Duration::from_secs(((all - done) as f64 / rate).round() as u64);
                words.push(format!("{} left", human::duration(left)));
            }
        }
    }
    words.extend(says.map(plain));
    words.join(" ")
}

/// What it is and how far, in so many columns. Of a long name the end is left out, never of the numbers.
fn fitted(about: &str, far: &str, widest: usize, columns: usize) -> String {
    let room = columns.saturating_sub(far.chars().count() + 1);
    if about.chars().count() <= room {
        return format!("{about:width$} {far}", width = widest.min(room));
    }
    let about: String = about.chars().take(room.saturating_sub(1)).collect();
    format!("{about}~ {far}").chars().take(columns).collect()
}

fn bar(part: f64, room: usize) -> String {
    let done = ((part * room as f64) as usize).min(room);
    let head = if done == room { "" } else { ">" };
    format!("[{:room$}]", "=".repeat(done) + head)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// What is shown two seconds after the first look.
    fn shown(works: &[(&str, u64, u64, u64)], columns: usize, rows: usize) -> String {
        let mut picture = Picture::default();
        let now = Instant::now();
        let at = |done: fn(&(&str, u64, u64, u64)) -> u64| {
            works.iter().map(|work| Work::moves(work.0.into(), done(work) * MIB, work.3 * MIB)).collect()
        };
        picture.learn(at(|work| work.1), now);
        picture.learn(at(|work| work.2), now + Duration::from_secs(2));
        picture.text(Size { columns, rows })
    }

    #[test]
    fn a_line_says_how_far_how_fast_and_how_long() {
        let one = [("r0/0 bob", 14_080, 14_300, 34_100)];
        assert_eq!(shown(&one, 40, 24), "r0/0 bob 41 % 110 MiB/s 3 min left");
        assert_eq!(shown(&one, 62, 24), "r0/0 bob 41 % 110 MiB/s 3 min left [==========>             ]");
        // Not even the numbers fit: nothing wraps.
        assert_eq!(shown(&one, 13, 24), "~ 41 % 110 M");
        assert_eq!(shown(&one, 0, 0).chars().count(), 1);
    }

    #[test]
    fn a_long_name_is_cut_and_numbers_are_not() {
        let long = [("pm-6d3f2a1c/0 charlie.example.com", 0, 200, 400)];
        assert_eq!(shown(&long, 42, 24), "pm-6d3f2a1c/0 ch~ 50 % 100 MiB/s 2 s left");
    }

    #[test]
    fn several_have_a_line_each_or_one_together() {
        let two = [("r0/0 bob", 0, 200, 400), ("r0/1 charlie", 0, 20, 400)];
        let lines = "r0/0 bob     50 % 100 MiB/s 2 s left\nr0/1 charlie 5 % 10 MiB/s 38 s left";
        assert_eq!(shown(&two, 45, 3), lines);
        assert_eq!(shown(&two, 44, 2), "2 tasks 27 % 110 MiB/s 5 s left");
    }

    #[test]
    fn names_cannot_command_the_terminal() {
        let mut picture = Picture::default();
        let says = "\u{9b}2J".to_owned();
        picture.learn(vec![Work::says("r0 b\u{1b}[2Job\n".into(), says)], Instant::now());
        for text in [picture.text(Size { columns: 80, rows: 24 }), picture.lines().concat()] {
            assert_eq!(text, "r0 b\u{fffd}[2Job\u{fffd} \u{fffd}2J");
        }
    }

    #[test]
    fn work_that_stands_or_goes_back_has_no_time_left() {
        assert_eq!(shown(&[("r0", 5, 5, 10)], 20, 24), "r0 50 % 0 B/s");
        assert_eq!(shown(&[("r0", 7, 5, 10)], 20, 24), "r0 50 %");
        assert_eq!(shown(&[("r0", 0, 0, 0)], 20, 24), "r0 100 % 0 B/s");
    }
}
