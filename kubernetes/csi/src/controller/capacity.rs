//! The space for new volumes.

use std::collections::BTreeMap;

use palisade_api::call;
use palisade_api::types::Pool;
use tonic::{Code, Status};

use super::parameters::Parameters;
use crate::proto::GetCapacityRequest;
use crate::request::Access;
use crate::{Result, manager, topology};

/// A job reports its failure only as text. The lab test provokes each of these.
const SHORTAGES: [&str; 2] = ["not enough space", "nodes with space"];

/// The free space for the largest volume, which is what the scheduler compares a claim with.
pub fn available(request: &GetCapacityRequest) -> Result<i64> {
    let parameters = Parameters::parse(&request.parameters)?;
    // external-provisioner sends a capability without a mode.
    let mut capabilities = request.volume_capabilities.clone();
    capabilities.retain(|capability| capability.access_mode.is_some_and(|access| access.mode != 0));
    if Access::choose(&capabilities, None).is_err()
        || !request.accessible_topology.iter().all(topology::is_served)
    {
        return Ok(0);
    }
    let (members, pools) = (manager::send(&call::group())?.members, manager::send(&call::pools())?);
    let name = parameters.pool.as_ref().map(ToString::to_string);
    let is_chosen =
        |pool: &&Pool| pool.zeroed && name.as_ref().map_or(pool.default, |name| *name == pool.name);
    let mut by_domain = BTreeMap::new();
    for pool in pools.iter().filter(is_chosen) {
        if let Some(member) = members.iter().find(|member| member.placement && member.name == pool.node) {
            let best = by_domain.entry(member.domain.as_ref().ok_or(&member.name)).or_insert(0);
            *best = pool.free.max(*best);
        }
    }
    let mut free: Vec<u64> = by_domain.into_values().collect();
    free.sort_unstable();
    let last = free.into_iter().nth_back(usize::from(parameters.replica_count().0).saturating_sub(1));
    Ok(last.unwrap_or(0).try_into().unwrap_or(i64::MAX))
}

/// Sets `code` if a job has failed for lack of space or of nodes.
pub fn classify(why: Status, code: Code) -> Status {
    let is_shortage =
        manager::has_failed(&why) && SHORTAGES.iter().any(|words| why.message().contains(words));
    if is_shortage { Status::new(code, why.message()) } else { why }
}
