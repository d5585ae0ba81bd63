//! `palisade volume list`.

use anyhow::Result;
use palisade_commands::volume::list::{self, Row};
use palisade_os::human;
use palisade_ui::print;

use crate::commands::json;

/// List the volumes on this node, as it sees them
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let Some((rows, unanswered)) = list::run()? else {
        print(if args.json { "[]\n" } else { "" });
        return Ok(());
    };
    if !args.json {
        print(&table(&rows));
    }
    // A program would take a missing row for a deleted volume.
    unanswered.check()?;
    if args.json {
        print(&json(&rows)?);
    }
    Ok(())
}

fn table(rows: &[Row]) -> String {
    let head = ["NAME", "SIZE", "DEVICE", "REPLICAS", "IN USE ON", "STATE", "VOLUME", "COPIES"];
    let cells = rows.iter().map(|row| {
        let size = row.size.map_or_else(|| "-".to_owned(), human::size);
        let primary = row.primary.clone().unwrap_or_else(|| "-".to_owned());
        let (replicas, state) = (row.replicas.join(","), row.volume_state.to_string());
        [
            row.name.clone(),
            size,
            row.device.clone(),
            replicas,
            primary,
            row.state.clone(),
            state,
            row.redundancy.clone(),
        ]
    });
    palisade_ui::text::table(head, cells)
}

#[cfg(test)]
mod tests {
    use palisade_inspect::status::Health;
    use palisade_inspect::status::volume::State;

    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_cells() {
        let row = Row {
            name: "web".to_owned(),
            device: "/dev/drbd100".to_owned(),
            size: Some(10 << 30),
            replicas: vec!["alice".to_owned(), "bob".to_owned()],
            async_replicas: Vec::new(),
            diskless: Vec::new(),
            primary: None,
            state: "UpToDate".to_owned(),
            half_written: false,
            health: Health::Ok,
            volume_state: State::Ok,
            copies: 2,
            current_copies: 2,
            redundancy: "2 of 2".to_owned(),
        };
        let shown = "NAME  SIZE    DEVICE        REPLICAS   IN USE ON  STATE     VOLUME  COPIES\n\
                     web   10 GiB  /dev/drbd100  alice,bob  -          UpToDate  ok      2 of 2\n";
        assert_eq!(table(&[row]), shown);
    }
}
