//! The problems of [`host`](crate::host), each in an area of its own, so that an alert can name it.

use palisade_conf::view::HostView;
use palisade_control::ResourceStatus;
use palisade_node::leftover;
use palisade_remote::catalog;

use super::report::Finding;
use crate::host::{boot, devices, exports, files, leftovers, links, pools, records, services, space};

pub fn look(views: &[HostView], running: &[ResourceStatus], findings: &mut Vec<Finding>) {
    let running: Vec<&ResourceStatus> = running.iter().collect();
    let areas = [
        ("pool", pools::problems(&pools::usage(&pools::disks(views)), &running)),
        ("space", space::of_volumes(&running).into_iter().chain(space::of_node()).collect()),
        ("boot", boot::problems(views, &running)),
        ("device", devices::problems(&running)),
        ("export", exports::problems(views)),
        ("service", services::problems()),
        ("configuration", files::lost(&catalog::known(), views)),
        ("record", records::problems()),
        ("record", leftovers::problems(views, &leftover::deletions(None))),
        ("flapping", links::flapping(&running)),
        ("port-in-use", links::ports_in_use(views, &running)),
        ("firewall", links::one_way_firewalls(views, &running)),
        ("mtu", links::mtu_mismatches(views, &running)),
    ];
    for (area, problems) in areas {
        findings.extend(problems.into_iter().map(|problem| Finding::of(area, problem)));
    }
}
