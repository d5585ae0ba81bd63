//! What an administrator calls: `palisade-notify test`, `status`, `metrics` and `deliver`.

use std::time::Duration;

use anyhow::bail;
use clap::Parser;
use palisade_os::clock::unix_seconds;
use palisade_os::error::sentence;
use palisade_os::human;
use palisade_os::log::syslog::{LOCAL5, one_line};
use palisade_os::log::{HandlerLog, Stderr};
use palisade_pacemaker::Environment;

use crate::OWN_NAME;
use crate::args::{Args, Verb};
use crate::config::{ARGUMENT_SINK, Config, Sink};
use crate::deliver;
use crate::event::{Event, Kind};
use crate::paths::Paths;
use crate::sinks;
use crate::spool::Spool;
use crate::state::State;

/// Runs a verb.
pub fn main(args: &[std::ffi::OsString]) -> u8 {
    let own = std::iter::once(OWN_NAME.into());
    let cli = match Args::try_parse_from(own.chain(args.iter().cloned())) {
        Ok(cli) => cli,
        Err(error) => {
            let _ = error.print();
            return u8::try_from(error.exit_code()).unwrap_or(u8::MAX);
        }
    };
    let paths = Paths::of_process();
    let result = match cli.verb {
        Verb::Test { sink, to } => test(sink.as_deref(), &to, &paths),
        Verb::Status { json } => status(json, &paths),
        Verb::Metrics => {
            let spool = Spool::existing(paths.spool());
            print!("{}", State::load(&spool).metrics(&spool.usage()));
            Ok(true)
        }
        Verb::Deliver => Spool::open(paths.spool()).map_err(Into::into).map(|spool| {
            HandlerLog::new(OWN_NAME, LOCAL5).stderr(Stderr::Problems).install();
            deliver::drain(&paths, &spool);
            true
        }),
    };
    match result {
        Ok(fine) => u8::from(!fine),
        Err(error) => {
            eprintln!("{OWN_NAME}: {}", sentence(&*error));
            1
        }
    }
}

/// Sends past the spool and the rate limit, so that each line tells how the sink works now.
fn test(only: Option<&str>, to: &[String], paths: &Paths) -> anyhow::Result<bool> {
    let config = Config::load(&paths.config())?;
    let mut event =
        Event::new(Kind::Test, "palisade-notify", &Environment::default(), &palisade_os::hostname());
    to.iter().for_each(|recipient| event.add_recipients(recipient));
    let sinks: Vec<Sink> = config
        .sinks_for(&event)
        .into_iter()
        .filter(|sink| only.is_none_or(|name| name == sink.name))
        .collect();
    if sinks.is_empty() {
        let names: Vec<&str> = config.sinks.iter().map(|sink| sink.name.as_str()).collect();
        bail!(
            "Sink \"{}\" not found in {}; configured sinks: {}.",
            only.unwrap_or_default(),
            paths.config().display(),
            if names.is_empty() { "none".to_owned() } else { names.join(", ") }
        );
    }
    let spool = Spool::open(paths.spool())?;
    let mut fine = true;
    for sink in sinks {
        let (result, took_ms) = sinks::deliver(&sink, &event, paths);
        let label = format!("{} ({})", sink.name, sink.type_name());
        match &result {
            Ok(None) => println!("{label}: ok, {took_ms} ms"),
            Ok(Some(note)) => println!("{label}: partially delivered, {took_ms} ms: {note}"),
            Err(error) => println!("{label}: FAILED: {}", sentence(&**error)),
        }
        fine &= matches!(result, Ok(None));
        State::update(&spool, |state| state.attempted(&sink.name, &result, took_ms, unix_seconds()))?;
    }
    Ok(fine)
}

/// A sink's line. The number of waiting events is counted in the spool.
#[derive(serde::Serialize)]
struct SinkStatus {
    name: String,
    r#type: Option<&'static str>,
    waiting: usize,
    held_back: u64,
    #[serde(flatten)]
    state: crate::state::SinkState,
}

fn status(json: bool, paths: &Paths) -> anyhow::Result<bool> {
    let loaded = Config::load(&paths.config());
    let broken = loaded.as_ref().err().map(ToString::to_string);
    let config = loaded.unwrap_or_default();
    let spool = Spool::existing(paths.spool());
    let (state, usage) = (State::load(&spool), spool.usage());
    let entries: Vec<_> = spool.list().iter().filter_map(|name| spool.load(name).ok()).collect();
    let mut names: Vec<String> = config.sinks.iter().map(|sink| sink.name.clone()).collect();
    names.extend(
        state.sinks.keys().filter(|name| !config.sinks.iter().any(|sink| sink.name == **name)).cloned(),
    );
    let sinks: Vec<SinkStatus> = names
        .into_iter()
        .map(|name| SinkStatus {
            r#type: config.sinks.iter().find(|sink| sink.name == name).map(Sink::type_name),
            waiting: entries.iter().filter(|entry| entry.waits_for(&name)).count(),
            held_back: state.limiter.held(&name),
            state: state.sinks.get(&name).cloned().unwrap_or_default(),
            name,
        })
        .collect();
    let oldest = entries.iter().map(|entry| entry.event.time).min();
    let failing =
        sinks.iter().any(|sink| sink.waiting > 0 && sink.state.last_failure > sink.state.last_success);
    let fine = broken.is_none() && !failing && usage.damaged == 0;
    if json {
        let text = serde_json::json!({
            "configuration": paths.config(),
            "error": broken,
            "spool": {
                "directory": spool.directory(),
                "events": usage.events,
                "bytes": usage.bytes,
                "oldest": oldest,
                "damaged": usage.damaged,
                "refused": usage.refused,
                "deliverer": spool.deliverer_pid(),
            },
            "events": state.events,
            "unrouted": state.unrouted,
            "sinks": sinks,
        });
        println!("{text:#}");
        return Ok(fine);
    }
    let missing = if paths.config().exists() { "" } else { " (not found)" };
    println!("configuration  {}{missing}", paths.config().display());
    if let Some(error) = broken {
        println!("               {error}");
    }
    let age = oldest.map_or_default(|time| format!(", oldest {}", ago(time)));
    println!(
        "spool          {} waiting{age}, {} refused, {} damaged",
        usage.events, usage.refused, usage.damaged
    );
    for sink in sinks {
        print_sink(&sink);
    }
    Ok(fine)
}

fn print_sink(sink: &SinkStatus) {
    let state = &sink.state;
    let kind = sink.r#type.unwrap_or(if sink.name == ARGUMENT_SINK { "mail" } else { "removed" });
    println!("sink {} ({kind})", sink.name);
    println!(
        "    {} sent, {} attempts failed, {} abandoned, {} suppressed, {} waiting",
        state.sent, state.failed, state.given_up, state.suppressed, sink.waiting
    );
    if state.last_success > 0 {
        println!("    last success {}, {} ms", ago(state.last_success), state.last_took_ms);
    }
    if state.last_failure > 0 {
        println!("    last failure {}", ago(state.last_failure));
    }
    if !state.last_error.is_empty() {
        println!("    last error: {}", one_line(&state.last_error, 400));
    }
}

fn ago(time: u64) -> String {
    format!("{} ago", human::duration(Duration::from_secs(unix_seconds().saturating_sub(time))))
}
