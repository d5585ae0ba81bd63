//! Everything that needs a cluster, root and minutes.

mod agent;
mod boot;
mod clients;
mod demo;
mod doctor;
mod encryption;
mod examples;
mod faults;
mod fencing;
mod host;
mod install;
mod linstor;
mod opening;
mod options;
mod outdating;
mod paths;
mod problems;
mod proxmox;
mod servers;
mod shrink;
mod slow_line;
mod split_brain;
mod tiebreaker;
mod tools;
mod volume_guards;
mod volumes;
