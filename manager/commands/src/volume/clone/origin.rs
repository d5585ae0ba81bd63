//! The point in time that is cloned, and the replicas that have it.

use anyhow::{Context, Result, ensure};
use palisade_control::Role;
use palisade_node::reader;
use palisade_node::seed::Step;
use palisade_node::state::{is_connected, is_up_to_date, volume_bytes};
use palisade_remote::nodes::Node;
use palisade_remote::view::View;
use palisade_ui::notice;
use palisade_volume::config::layout::Layout;

use super::Args;
use crate::volume::snapshot::{self, source};
use crate::volume::{create, moment};

pub struct Origin<'o> {
    args: &'o Args,
    view: &'o View,
    pub bytes: u64,
    /// Their copies are equal. The best one to read comes first.
    holders: Vec<String>,
}

impl<'o> Origin<'o> {
    pub fn find(args: &'o Args, view: &'o View) -> Result<Self> {
        let Args { name, new, from, .. } = args;
        if let Some(label) = &args.snapshot {
            let copies = snapshot::copies(view, label)?;
            let compare = || source::confirmed(view, copies, from.as_deref(), |_| Ok(()));
            let (first, holders) = view.nodes.reserving([name.clone(), new.clone()].into(), compare)?;
            return Ok(Self { args, view, bytes: first.bytes, holders });
        }
        view.check_not_half_written()?;
        // A node that is cut off may have old data.
        let current = view.current_replica(&[])?;
        let mut states = view.replica_states();
        states.retain(|(node, state)| {
            node == current
                || is_up_to_date(state) && is_connected(state, current) && !state.is_asynchronous()
        });
        states.sort_by_key(|(_, state)| state.role == Role::Primary);
        if view.has_undecided_data() || view.verify_difference().is_some() {
            notice(&format!("warning: the replicas of '{name}' differ; '{new}' gets the data of {current}"));
            states.retain(|(node, _)| node == current);
        }
        let holders = states.into_iter().map(|(node, _)| node).collect();
        Ok(Self { args, view, bytes: view.state(current).map_or(0, volume_bytes), holders })
    }

    /// Whether every new disk can share the blocks of its node's copy.
    pub fn can_share(&self, plan: &create::Plan) -> Result<bool> {
        for (host, disk) in plan.disks() {
            let task = Step::CanShare(disk.pool.clone()).of(&self.args.name);
            if !self.holders.contains(host) || !self.view.nodes.get(host)?.request::<bool>(&task)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Creates the disks of the clone.
    pub fn share(&self, clone: &Layout) -> Result<()> {
        let step = Step::Share { origin: self.args.name.clone(), label: self.args.snapshot.clone() };
        let is_replica = |host: &str| clone.is_replica(host);
        self.at_rest(is_replica, || self.view.nodes.chosen::<()>(is_replica, &step.of(&clone.name)).map(drop))
    }

    /// Opens it for reading, on a replica of the clone if possible. Returns that node.
    pub fn open(&self, clone: &Layout) -> Result<&'o Node> {
        let host = self.holders.iter().min_by_key(|host| !clone.is_replica(host));
        let (node, name) =
            (self.view.nodes.get(host.context("no replica has the data")?)?, self.args.name.clone());
        let task = match self.args.snapshot.clone() {
            Some(label) => reader::Task::OpenSnapshot { name, label },
            None => reader::Task::OpenView { name, bytes: self.bytes },
        };
        self.at_rest(|host| host == node.name, || node.request(&task.into())).map(|()| node)
    }

    /// Runs `work` while the data does not change, and all holders that it reads have the same.
    fn at_rest(&self, is_read: impl Fn(&str) -> bool, work: impl FnOnce() -> Result<()>) -> Result<()> {
        if self.args.snapshot.is_some() {
            return work();
        }
        // Another node of the clone may have an unrelated volume of the origin's name.
        let mut view = self.view.again()?;
        view.nodes = view.nodes.only(|host| view.has_volume(host));
        view.current_replica(&[])?;
        let (result, resumed) = moment::hold(&view, "clone", |moment| {
            let is_current = self.holders.iter().all(|host| !is_read(host) || moment.has(host));
            ensure!(
                is_current && moment.bytes == self.bytes,
                "the replicas of '{}' have just changed; repeat the command",
                view.name()
            );
            work()
        });
        result.and(resumed)
    }
}
