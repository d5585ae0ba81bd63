//! `palisade monitor top`: all resources of this node on one screen.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`model`] | what a row says, out of two looks at the state |
//! | [`view`] | which rows are shown, and what keys do |
//! | [`screen`] | draws them |

mod model;
mod screen;
mod view;

use std::collections::HashMap;
use std::io::IsTerminal;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use palisade_control::{BackendError, ResourceStatus, all_status};
use palisade_inspect::requests::Requests;
use palisade_ui::errln;
use ratatui::crossterm::event::{self, Event, KeyEventKind};

use model::Sample;
use view::View;

/// An engine that does not answer holds up the picture for this long at most.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the screen waits for a key before it looks for news.
const KEY_WAIT: Duration = Duration::from_millis(100);

/// Show a live view of all resources on this node
///
/// Keys: up and down to select, Enter for details, / to filter, s to sort, p for problems only, h for help,
/// q to quit.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Refresh interval in seconds
    #[arg(long, short = 'd', default_value_t = 1.0, value_parser = seconds)]
    delay: f64,
}

fn seconds(text: &str) -> Result<f64, String> {
    let seconds: f64 = text.parse().map_err(|_| "expected a number of seconds, such as 0.5".to_owned())?;
    if (0.1..=3600.0).contains(&seconds) {
        Ok(seconds)
    } else {
        Err("must be between 0.1 and 3600 seconds".to_owned())
    }
}

/// Runs the command; prints, and gives the exit status.
#[must_use]
pub fn run(args: &Args) -> i32 {
    if !std::io::stdout().is_terminal() || !std::io::stdin().is_terminal() {
        errln!(
            "palisade monitor top: requires a terminal; in scripts, use 'palisade drbdsetup status --json'."
        );
        return 1;
    }
    match ratatui::run(|terminal| live(terminal, &looks(Duration::from_secs_f64(args.delay)))) {
        Ok(()) => 0,
        Err(why) => {
            errln!("palisade monitor top: cannot use the terminal: {why}.");
            1
        }
    }
}

type Update = Result<(Vec<ResourceStatus>, HashMap<u32, Requests>), BackendError>;

/// Looks at the state again and again, beside the screen.
fn looks(delay: Duration) -> Receiver<Update> {
    let (told, looks) = mpsc::sync_channel(1);
    std::thread::spawn(move || {
        let look = || {
            let all = all_status(STATUS_TIMEOUT)?;
            let requests = Requests::of_all(&all);
            Ok((all, requests))
        };
        while told.send(look()).is_ok() {
            std::thread::sleep(delay);
        }
    });
    looks
}

fn live(terminal: &mut ratatui::DefaultTerminal, looks: &Receiver<Update>) -> std::io::Result<()> {
    let (mut view, mut sample) = (View::default(), Sample::default());
    loop {
        match looks.try_recv() {
            Ok(Ok((all, requests))) => {
                sample = Sample::new(all, requests, &sample);
                view.rows(&sample);
                view.error = None;
            }
            Ok(Err(why)) => view.error = Some(why.to_string()),
            Err(_) => {}
        }
        terminal.draw(|frame| screen::draw(frame, &mut view, &sample))?;
        if event::poll(KEY_WAIT)?
            && let Event::Key(key) = event::read()?
            && key.kind != KeyEventKind::Release
            && !view.key(key.code, key.modifiers, &sample)
        {
            return Ok(());
        }
    }
}
