//! The storage pools of all members that are up.

use anyhow::Result;
use palisade_api::types::Pool;
use palisade_node::inventory::local;
use palisade_node::message::Task;
use palisade_node::transport::CONNECT_TIMEOUT;
use palisade_remote::nodes::Nodes;

use super::candidates::Group;

pub fn of_group() -> Result<Vec<Pool>> {
    let names = Group::read()?.up();
    if names.len() < 2 {
        return local(None);
    }
    let (nodes, mut reasons) = Nodes::unlocked(&names, CONNECT_TIMEOUT);
    let answers = nodes.survey::<Vec<Pool>>(&Task::Pools, &mut reasons);
    reasons.warn();
    Ok(answers.into_iter().flat_map(|(_, pools)| pools).collect())
}
